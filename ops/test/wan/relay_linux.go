package wan

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// mtu is that of the regions' devices, in bytes.
const mtu = 1500

// packet is one on its way.
type packet struct {
	due      int64  // on the monotonic clock, in ns
	nth      uint64 // breaks ties in the order of sending
	from, to int
	size     int
	data     [mtu]byte
}

// schedule is a heap of packets, the next one due at the top.
type schedule []*packet

func (s schedule) Len() int { return len(s) }
func (s schedule) Less(i, j int) bool {
	return s[i].due < s[j].due || s[i].due == s[j].due && s[i].nth < s[j].nth
}
func (s schedule) Swap(i, j int) { s[i], s[j] = s[j], s[i] }
func (s *schedule) Push(p any)   { *s = append(*s, p.(*packet)) }
func (s *schedule) Pop() any {
	last := len(*s) - 1
	p := (*s)[last]
	(*s)[last] = nil
	*s = (*s)[:last]
	return p
}

// relay carries packets between the devices. One goroutine per device reads, one
// writes. It waits for a timer of the kernel's, because those of the Go runtime are up
// to a millisecond late.
type relay struct {
	regions []*Region
	timer   *os.File
	timerFD int // the same; File.Fd would make it block
	running sync.WaitGroup
	unused  sync.Pool

	mu      sync.Mutex
	closed  bool
	ways    [][]way // from, to
	waiting schedule
	sent    uint64
}

func newRelay(regions []*Region) (*relay, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("a timer: %w", err)
	}
	r := &relay{regions: regions, timer: os.NewFile(uintptr(fd), "timer"), timerFD: fd,
		unused: sync.Pool{New: func() any { return new(packet) }}}
	for range regions {
		r.ways = append(r.ways, make([]way, len(regions)))
	}
	for i := range regions {
		r.running.Go(func() { r.read(i) })
	}
	r.running.Go(r.write)
	return r, nil
}

// close ends the relay, whose devices are closed.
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
		panic(err) // there is no Linux without this clock
	}
	return t.Nano()
}

// read takes what leaves a region until its device is closed.
func (r *relay) read(from int) {
	for {
		p := r.unused.Get().(*packet)
		n, err := r.regions[from].device.Read(p.data[:])
		if err != nil {
			return
		}
		p.from, p.size = from, n
		if !r.accept(p, now()) {
			r.unused.Put(p)
		}
	}
}

// accept puts a packet on its way, unless it vanishes or goes nowhere.
func (r *relay) accept(p *packet, at int64) bool {
	if p.size < 20 || p.data[0]>>4 != 4 {
		return false // IPv6 looks for neighbours that there are not
	}
	// The third byte of the destination says which region it is in: see subnet.
	if p.to = int(p.data[18]) % maxRegions; p.to >= len(r.regions) || p.to == p.from {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	var ok bool
	if p.due, ok = r.ways[p.from][p.to].send(at, rand.Float64(), rand.Float64()); !ok {
		return false
	}
	r.sent++
	p.nth = r.sent
	heap.Push(&r.waiting, p)
	if r.waiting[0] == p {
		r.wake(p.due)
	}
	return true
}

// wake has the writer look at a time.
func (r *relay) wake(at int64) {
	if err := unix.TimerfdSettime(r.timerFD, unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(at)}, nil); err != nil {
		panic(err) // it is open, and the time is one
	}
}

// write delivers what is due until the timer is closed.
func (r *relay) write() {
	for expired := make([]byte, 8); ; {
		if _, err := r.timer.Read(expired); err != nil {
			return
		}
		for p := r.next(); p != nil; p = r.next() {
			// A device that is going away takes nothing any more.
			_, _ = r.regions[p.to].device.Write(p.data[:p.size])
			r.unused.Put(p)
		}
	}
}

// next returns a packet that is due, or nil and is woken for the next one.
func (r *relay) next() *packet {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.waiting) == 0 || r.closed {
		return nil
	}
	late := now() - r.waiting[0].due
	if late < 0 {
		r.wake(r.waiting[0].due)
		return nil
	}
	p := heap.Pop(&r.waiting).(*packet)
	r.ways[p.from][p.to].arrive(time.Duration(late))
	return p
}

// set changes a link.
func (r *relay) set(from, to int, l Link) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ways[from][to].Link = l
}

func (r *relay) count(from, to int) Count {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ways[from][to].count
}
