package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// cloud joins members in memory; what passes between two of them is decided
// here.
type cloud struct {
	mu    sync.Mutex
	at    map[string]*port
	cut   func(from, to string) bool // nil: nothing is
	delay func(from, to string) time.Duration
}

// port is one member's end, a memberlist.Transport.
type port struct {
	c       *cloud
	addr    string
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
}

func (c *cloud) open(addr string) *port {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := &port{c: c, addr: addr, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 64), done: make(chan struct{})}
	c.at[addr] = p
	return p
}

// route returns the far end and how long it takes there; nil if nothing gets
// there.
func (c *cloud) route(from, to string) (*port, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cut != nil && (c.cut(from, to) || c.cut(to, from)) {
		return nil, 0
	}
	d := time.Millisecond
	if c.delay != nil {
		d += c.delay(from, to)
	}
	return c.at[to], d
}

func (p *port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	a, err := net.ResolveTCPAddr("tcp", p.addr)
	if err != nil {
		return nil, 0, err
	}
	return a.IP, a.Port, nil
}

func (p *port) WriteTo(b []byte, addr string) (time.Time, error) {
	b = bytes.Clone(b)
	if to, d := p.c.route(p.addr, addr); to != nil {
		time.AfterFunc(d, func() {
			from, err := net.ResolveUDPAddr("udp", p.addr)
			if err != nil {
				panic(err)
			}
			select {
			case to.packets <- &memberlist.Packet{Buf: b, From: from, Timestamp: time.Now()}:
			default: // dropped
			}
		})
	}
	return time.Now(), nil
}

func (p *port) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	to, d := p.c.route(p.addr, addr)
	if to == nil || d > timeout {
		<-time.After(timeout)
		return nil, errors.New("timed out")
	}
	<-time.After(d)
	ours, theirs := net.Pipe()
	select {
	case to.streams <- theirs:
		return ours, nil
	case <-to.done:
		return nil, errors.New("connection refused")
	}
}

func (p *port) PacketCh() <-chan *memberlist.Packet { return p.packets }

func (p *port) StreamCh() <-chan net.Conn { return p.streams }

func (p *port) Shutdown() error {
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	if p.c.at[p.addr] == p {
		delete(p.c.at, p.addr)
	}
	close(p.done)
	return nil
}

// views are members and what each of them sees.
type views struct {
	t       *testing.T
	c       *cloud
	members map[string]*Gossip
}

func inCloud(t *testing.T, test func(t *testing.T, v *views)) {
	synctest.Test(t, func(t *testing.T) {
		v := &views{t, &cloud{at: map[string]*port{}}, map[string]*Gossip{}}
		defer func() {
			v.change(nil, nil)
			for _, g := range v.members {
				v.kill(g)
			}
			v.pass(time.Minute) // what was under way ends
		}()
		test(t, v)
	})
}

func (v *views) change(cut func(from, to string) bool, delay func(from, to string) time.Duration) {
	v.c.mu.Lock()
	defer v.c.mu.Unlock()
	v.c.cut, v.c.delay = cut, delay
}

func at(i int) string { return fmt.Sprintf("10.0.0.%d:7421", i) }

func (v *views) start(i int, addr string, join ...string) {
	v.t.Helper()
	name := fmt.Sprintf("n%d", i)
	g, err := Start(Config{Self: Member{Name: name, Address: "x:1", Region: "eu", Node: uint64(i)}, Listen: addr, Join: join, transport: v.c.open(addr)})
	if err != nil {
		v.t.Fatal(err)
	}
	v.members[name] = g
}

// kill ends a member without a word to the others.
func (v *views) kill(g *Gossip) {
	g.cancel()
	<-g.done
	if err := g.list.Shutdown(); err != nil {
		v.t.Error(err)
	}
}

func (v *views) pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// agree waits until each member sees exactly those that are there.
func (v *views) agree(what string, within time.Duration) {
	v.t.Helper()
	began := time.Now()
	for ; ; v.pass(100 * time.Millisecond) {
		var odd []string
		for name, g := range v.members {
			if got := v.seen(g); len(got) != len(v.members) {
				odd = append(odd, fmt.Sprint(name, " sees ", got))
			}
			if twice := g.Namesakes(); len(twice) > 0 { // also of nodes that move
				v.t.Fatalf("%s: %s says that %v", what, name, twice[0])
			}
		}
		if len(odd) == 0 {
			v.t.Logf("%s: all %d agree after %v", what, len(v.members), time.Since(began))
			return
		}
		if time.Since(began) > within {
			v.t.Fatalf("%s: after %v %s", what, within, strings.Join(odd, "; "))
		}
	}
}

func (v *views) seen(g *Gossip) (names []string) {
	for _, m := range g.Members() {
		names = append(names, m.Name)
	}
	return names
}

const five = 5

// five starts as many members, each of which is told of two others.
func (v *views) five() {
	v.t.Helper()
	for i := 1; i <= five; i++ {
		v.start(i, at(i), at(i%five+1), at((i+1)%five+1))
	}
	v.agree("at first", 30*time.Second)
}

// TestCutHeals: two halves that were cut from each other for longer than
// memberlist remembers the dead see each other again.
func TestCutHeals(t *testing.T) {
	for _, d := range []time.Duration{5 * time.Second, 30 * time.Second, 3 * time.Minute} {
		t.Run(d.String(), func(t *testing.T) {
			inCloud(t, func(t *testing.T, v *views) {
				v.five()
				low := func(a string) bool { return a == at(1) || a == at(2) }
				v.change(func(from, to string) bool { return low(from) != low(to) }, nil)
				v.pass(d)
				for name, g := range v.members {
					if got, half := v.seen(g), 3-slices.Index([]string{"n1", "n2"}, name); d > time.Minute && len(got) > max(half-1, 3) {
						t.Errorf("%s sees %v across a cut of %v", name, got, d)
					}
				}
				v.change(nil, nil)
				v.agree("after the cut", 30*time.Second)
			})
		})
	}
}

// TestAllPacketsLostAtOne: a member that heard and said nothing for a while is
// one again, and comes to see the others.
func TestAllPacketsLostAtOne(t *testing.T) {
	for _, d := range []time.Duration{5 * time.Second, time.Minute, 3 * time.Minute} {
		t.Run(d.String(), func(t *testing.T) {
			inCloud(t, func(t *testing.T, v *views) {
				v.five()
				v.change(func(from, _ string) bool { return from == at(3) }, nil)
				v.pass(d)
				if got := v.seen(v.members["n1"]); d > 5*time.Second && len(got) != five-1 {
					t.Errorf("n1 sees %v", got)
				}
				v.change(nil, nil)
				v.agree("after the loss", 30*time.Second)
			})
		})
	}
}

// TestFarRegions: members far from each other, whose packets are lost at times, believe
// in each other all the time: where a probe takes longer than it may, others vouch.
func TestFarRegions(t *testing.T) {
	inCloud(t, func(t *testing.T, v *views) {
		v.five()
		here := func(a string) bool { return a == at(1) || a == at(2) }
		rnd := rand.New(rand.NewPCG(1, 1)) // used under the cloud's mutex
		v.change(func(string, string) bool { return rnd.IntN(200) == 0 }, func(from, to string) time.Duration {
			if here(from) != here(to) {
				return 300 * time.Millisecond
			}
			return 0
		})
		missing := 0
		for range 300 {
			v.pass(time.Second)
			for _, g := range v.members {
				missing += five - len(v.seen(g))
			}
		}
		if missing > 0 {
			t.Errorf("in five minutes somebody was taken for dead for %d s in all", missing)
		}
	})
}

// TestSlowMember: one that answers late, as on a squeezed processor, may be
// taken for dead, but never for good.
func TestSlowMember(t *testing.T) {
	inCloud(t, func(t *testing.T, v *views) {
		v.five()
		v.change(nil, func(from, to string) time.Duration {
			if from == at(2) || to == at(2) {
				return 1500 * time.Millisecond
			}
			return 0
		})
		v.pass(3 * time.Minute)
		v.change(nil, nil)
		v.agree("after the squeeze", 30*time.Second)
	})
}

// TestMassRestart: all are killed at once and come back knowing nothing, some of
// them before the others, at their old addresses or at new ones.
func TestMassRestart(t *testing.T) {
	for _, moved := range []int{0, 100} {
		for _, apart := range []time.Duration{0, time.Second, 40 * time.Second} {
			t.Run(fmt.Sprintf("addresses+%d, %v apart", moved, apart), func(t *testing.T) {
				inCloud(t, func(t *testing.T, v *views) {
					v.five()
					v.members["n1"].SetSelf(func(m *Member) { m.MapGeneration = 7 }) // a higher incarnation
					v.pass(10 * time.Second)
					for name, g := range v.members {
						v.kill(g)
						delete(v.members, name)
					}
					for i := 1; i <= five; i++ {
						v.start(i, at(i+moved), at(i%five+1+moved), at((i+1)%five+1+moved))
						v.pass(apart)
					}
					v.agree("after the restart", time.Minute)
				})
			})
		}
	}
}

// TestRestartOneByOne: each is killed and comes back in turn, faster than the
// others take it for dead, so that they know it under a higher incarnation.
func TestRestartOneByOne(t *testing.T) {
	for _, moved := range []int{0, 100} {
		t.Run(fmt.Sprintf("addresses+%d", moved), func(t *testing.T) {
			inCloud(t, func(t *testing.T, v *views) {
				v.five()
				for i := 1; i <= five; i++ {
					name := fmt.Sprintf("n%d", i)
					v.members[name].SetSelf(func(m *Member) { m.MapGeneration = 7 })
					v.pass(time.Second)
					v.kill(v.members[name])
					v.start(i, at(i+moved), at(i%five+1), at((i+1)%five+1), at(i%five+1+moved))
					v.agree(name+" is back", 2*time.Minute)
				}
			})
		})
	}
}
