package wan

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mortise-lock/mortise/proto/indexheap"
)

// mtu is the MTU of the TUN devices, in bytes.
const mtu = 1500

// packet is an IP packet in flight.
type packet struct {
	indexheap.Slot
	due      int64  // on the monotonic clock, in ns
	seq      uint64 // send order; breaks ties
	from, to int
	size     int
	data     [mtu]byte
}

// Before orders the packets in flight.
func (p *packet) Before(q *packet) bool { return p.due < q.due || p.due == q.due && p.seq < q.seq }

// trigger holds the arguments of Network.OnMarker.
type trigger struct {
	marker []byte
	f      func()
}

// relay forwards packets between the TUN devices, with one reader goroutine per device and a single writer.
// The writer waits on a timerfd, because Go's timers fire up to a millisecond late.
type relay struct {
	regions []*Region
	timer   *os.File
	timerFD int // descriptor of timer; calling File.Fd would make it blocking
	running sync.WaitGroup
	pool    sync.Pool
	// triggers is indexed like links.
	triggers [maxRegions][maxRegions]atomic.Pointer[trigger]

	mu       sync.Mutex
	closed   bool
	links    [][]linkState // indexed by source, then destination
	inFlight indexheap.Heap[*packet]
	sent     uint64
}

func newRelay(regions []*Region) (*relay, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("creating a timerfd: %w", err)
	}
	r := &relay{
		regions: regions, timer: os.NewFile(uintptr(fd), "timer"),
		timerFD: fd, pool: sync.Pool{New: func() any { return new(packet) }},
	}
	for range regions {
		r.links = append(r.links, make([]linkState, len(regions)))
	}
	for i := range regions {
		r.running.Go(func() { r.read(i) })
	}
	r.running.Go(r.write)
	return r, nil
}

// close stops the relay. The devices must be closed first.
func (r *relay) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.timer.Close()
	r.running.Wait()
}

func now() int64 {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		panic(err) // CLOCK_MONOTONIC is always available
	}
	return t.Nano()
}

// read schedules a region's outgoing packets until its device is closed.
func (r *relay) read(from int) {
	for {
		p := r.pool.Get().(*packet)
		n, err := r.regions[from].device.Read(p.data[:])
		if err != nil {
			return
		}
		p.from, p.size = from, n
		if !r.accept(p, now()) {
			r.pool.Put(p)
		}
	}
}

// port returns the destination port of an IPv4 packet, or 0 if it is neither TCP nor UDP.
func (p *packet) port() uint16 {
	header, protocol := int(p.data[0]&0xf)*4, p.data[9]
	if protocol != unix.IPPROTO_TCP && protocol != unix.IPPROTO_UDP || p.size < header+4 {
		return 0
	}
	return binary.BigEndian.Uint16(p.data[header+2:])
}

func (p *packet) countBytes(s *Stats) {
	if p.data[9] != unix.IPPROTO_TCP {
		s.OtherBytes += uint64(p.size)
		return
	}
	headers := int(p.data[0]&0xf) * 4
	headers += int(p.data[headers+12]>>4) * 4
	s.TCPHeaderBytes += uint64(headers)
	if p.size == mtu {
		s.FullTCPBytes += uint64(p.size - headers)
	} else {
		s.SmallTCPBytes += uint64(p.size - headers)
	}
}

// accept schedules a packet for delivery. It returns false if the packet is dropped or unroutable.
func (r *relay) accept(p *packet, at int64) bool {
	if p.size < 20 || p.data[0]>>4 != 4 {
		return false // not IPv4, for example IPv6 neighbor discovery
	}
	// The third octet of the destination address identifies the region; see Region.addr.
	p.to = int(p.data[18]) % maxRegions
	if p.to >= len(r.regions) || p.to == p.from {
		return false
	}
	armed := &r.triggers[p.from][p.to]
	if t := armed.Load(); t != nil && bytes.Contains(p.data[:p.size], t.marker) && armed.CompareAndSwap(t, nil) {
		t.f()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	l := &r.links[p.from][p.to]
	if l.CutPort != 0 && l.CutPort == p.port() || l.MaxPacket != 0 && p.size > l.MaxPacket {
		l.stats.Lost++
		return false
	}
	var ok bool
	p.due, ok = l.send(at, rand.Float64(), rand.Float64())
	if !ok {
		return false
	}
	r.sent++
	p.seq = r.sent
	r.inFlight.Set(p)
	if r.inFlight[0] == p {
		r.wake(p.due)
	}
	return true
}

// wake arms the writer's timer for an absolute monotonic time.
func (r *relay) wake(at int64) {
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(at)}
	if err := unix.TimerfdSettime(r.timerFD, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		panic(err) // unreachable with an open descriptor and a valid time
	}
}

// write delivers due packets until the timer is closed.
func (r *relay) write() {
	for expired := make([]byte, 8); ; {
		if _, err := r.timer.Read(expired); err != nil {
			return
		}
		for p := r.next(); p != nil; p = r.next() {
			// The write fails if the device is being closed.
			_, _ = r.regions[p.to].device.Write(p.data[:p.size])
			r.pool.Put(p)
		}
	}
}

// next pops a due packet. If none is due, it arms the timer for the earliest one and returns nil.
func (r *relay) next() *packet {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.inFlight) == 0 || r.closed {
		return nil
	}
	late := now() - r.inFlight[0].due
	if late < 0 {
		r.wake(r.inFlight[0].due)
		return nil
	}
	p := r.inFlight[0]
	r.inFlight.Remove(p)
	r.links[p.from][p.to].arrive(time.Duration(late))
	p.countBytes(&r.links[p.from][p.to].stats)
	return p
}

func (r *relay) set(from, to int, l Link) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.links[from][to].Link = l
}

func (r *relay) stats(from, to int) Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links[from][to].stats
}
