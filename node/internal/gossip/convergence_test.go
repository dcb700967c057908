package gossip

import (
	"bytes"
	"context"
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

// network is an in-memory network with configurable partitions and delays.
type network struct {
	mu    sync.Mutex
	at    map[string]*port
	cut   func(from, to string) bool // reports whether to drop traffic; may be nil
	delay func(from, to string) time.Duration
}

// port implements memberlist.Transport for one member.
type port struct {
	c       *network
	addr    string
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
}

func (c *network) open(addr string) *port {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := &port{
		c: c, addr: addr, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 64),
		done: make(chan struct{}),
	}
	c.at[addr] = p
	return p
}

// route returns the destination and the one-way delay, or nil if it is unreachable.
func (c *network) route(from, to string) (*port, time.Duration) {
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
	d *= 4 // the round trips of the handshake and of the request, because the pipe has no delay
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

// cluster is a set of members on one network.
type cluster struct {
	t       *testing.T
	c       *network
	members map[string]*Gossip
	// locate is the Config.Locate of the members.
	locate func(context.Context, []Member) []string
}

func withCluster(t *testing.T, test func(t *testing.T, v *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		v := &cluster{t, &network{at: map[string]*port{}}, map[string]*Gossip{}, nil}
		defer func() {
			v.setFaults(nil, nil)
			for _, g := range v.members {
				v.kill(g)
			}
			v.advance(time.Minute) // let in-flight packets and dials finish
		}()
		test(t, v)
	})
}

func (v *cluster) setFaults(cut func(from, to string) bool, delay func(from, to string) time.Duration) {
	v.c.mu.Lock()
	defer v.c.mu.Unlock()
	v.c.cut, v.c.delay = cut, delay
}

func at(i int) string { return fmt.Sprintf("10.0.0.%d:7421", i) }

func (v *cluster) start(i int, addr string, join ...string) {
	v.t.Helper()
	name := fmt.Sprintf("n%d", i)
	g, err := Start(Config{
		Self: Member{Name: name, Address: "x:1", Region: "eu", Node: uint64(i)}, Listen: addr, Join: join,
		Locate: v.locate, transport: v.c.open(addr),
	})
	if err != nil {
		v.t.Fatal(err)
	}
	v.members[name] = g
}

// kill stops a member without a leave broadcast.
func (v *cluster) kill(g *Gossip) {
	g.cancel()
	<-g.done
	if err := g.list.Shutdown(); err != nil {
		v.t.Error(err)
	}
}

func (v *cluster) advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// awaitConvergence waits until every member sees exactly the running members.
func (v *cluster) awaitConvergence(desc string, within time.Duration) {
	v.t.Helper()
	began := time.Now()
	for ; ; v.advance(100 * time.Millisecond) {
		var odd []string
		for name, g := range v.members {
			if got := v.seen(g); len(got) != len(v.members) {
				odd = append(odd, fmt.Sprint(name, " sees ", got))
			}
			if twice := g.NameConflicts(); len(twice) > 0 { // an address change must not count as a conflict
				v.t.Fatalf("%s: %s reports a false conflict: %v", desc, name, twice[0])
			}
		}
		if len(odd) == 0 {
			v.t.Logf("%s: all %d agree after %v", desc, len(v.members), time.Since(began))
			return
		}
		if time.Since(began) > within {
			v.t.Fatalf("%s: after %v %s", desc, within, strings.Join(odd, "; "))
		}
	}
}

func (v *cluster) seen(g *Gossip) (names []string) {
	for _, m := range g.Members() {
		names = append(names, m.Name)
	}
	return names
}

const clusterSize = 5

// startAll starts clusterSize members, each with two join addresses.
func (v *cluster) startAll() {
	v.t.Helper()
	for i := 1; i <= clusterSize; i++ {
		v.start(i, at(i), at(i%clusterSize+1), at((i+1)%clusterSize+1))
	}
	v.awaitConvergence("after startup", 30*time.Second)
}

// A partition heals even if it outlasts memberlist's retention of dead nodes.
func TestPartitionHeals(t *testing.T) {
	for _, d := range []time.Duration{5 * time.Second, 30 * time.Second, 3 * time.Minute} {
		t.Run(d.String(), func(t *testing.T) {
			withCluster(t, func(t *testing.T, v *cluster) {
				v.startAll()
				low := func(a string) bool { return a == at(1) || a == at(2) }
				v.setFaults(func(from, to string) bool { return low(from) != low(to) }, nil)
				v.advance(d)
				for name, g := range v.members {
					if got, half := v.seen(g), 3-slices.Index([]string{"n1", "n2"}, name); d > time.Minute &&
						len(got) > max(half-1, 3) {
						t.Errorf("%s sees %v across a partition of %v", name, got, d)
					}
				}
				v.setFaults(nil, nil)
				v.awaitConvergence("after the partition", 30*time.Second)
			})
		})
	}
}

// A long partition also heals if the only seed is gone, and a member has changed its address meanwhile.
func TestPartitionHealsWithoutSeeds(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.locate = func(_ context.Context, members []Member) (missing []string) {
			for i, address := range []string{at(2), at(3), at(4), at(9)} {
				if !slices.ContainsFunc(members, func(m Member) bool { return m.Node == uint64(i+2) }) {
					missing = append(missing, address)
				}
			}
			return missing
		}
		for i := 1; i <= clusterSize; i++ {
			v.start(i, at(i), at(1))
		}
		v.awaitConvergence("after startup", 30*time.Second)
		v.setFaults(func(from, to string) bool { return (from < at(4)) != (to < at(4)) }, nil)
		v.kill(v.members["n1"])
		delete(v.members, "n1")
		v.kill(v.members["n5"])
		v.advance(3 * time.Minute)
		v.start(5, at(9), at(1))
		v.setFaults(nil, nil)
		v.awaitConvergence("after the partition", time.Minute)
	})
}

// A member that was completely isolated rejoins.
func TestIsolatedMemberRejoins(t *testing.T) {
	for _, d := range []time.Duration{5 * time.Second, time.Minute, 3 * time.Minute} {
		t.Run(d.String(), func(t *testing.T) {
			withCluster(t, func(t *testing.T, v *cluster) {
				v.startAll()
				v.setFaults(func(from, _ string) bool { return from == at(3) }, nil)
				v.advance(d)
				if got := v.seen(v.members["n1"]); d > 5*time.Second && len(got) != clusterSize-1 {
					t.Errorf("n1 sees %v", got)
				}
				v.setFaults(nil, nil)
				v.awaitConvergence("after the loss", 30*time.Second)
			})
		})
	}
}

// With an RTT of 600 ms and 1% of packet loss, no member may be declared dead.
func TestHighLatencyLinks(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		here := func(a string) bool { return a == at(1) || a == at(2) }
		rnd := rand.New(rand.NewPCG(1, 1)) // guarded by the network's mutex
		v.setFaults(func(string, string) bool { return rnd.IntN(200) == 0 }, func(from, to string) time.Duration {
			if here(from) != here(to) {
				return 300 * time.Millisecond
			}
			return 0
		})
		missing := 0
		for range 300 {
			v.advance(time.Second)
			for _, g := range v.members {
				missing += clusterSize - len(v.seen(g))
			}
		}
		if missing > 0 {
			t.Errorf("members were considered dead for %d s in total, want 0", missing)
		}
	})
}

// A slow member may be declared dead, but must rejoin once it recovers.
func TestSlowMember(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		v.setFaults(nil, func(from, to string) time.Duration {
			if from == at(2) || to == at(2) {
				return 1500 * time.Millisecond
			}
			return 0
		})
		v.advance(3 * time.Minute)
		v.setFaults(nil, nil)
		v.awaitConvergence("after the slowdown", 30*time.Second)
	})
}

// All members crash together and restart without state, staggered or not, at their old or at new addresses.
func TestMassRestart(t *testing.T) {
	for _, moved := range []int{0, 100} {
		for _, apart := range []time.Duration{0, time.Second, 40 * time.Second} {
			t.Run(fmt.Sprintf("addresses+%d, %v apart", moved, apart), func(t *testing.T) {
				withCluster(t, func(t *testing.T, v *cluster) {
					v.startAll()
					v.members["n1"].SetSelf(func(m *Member) { m.MapGeneration = 7 }) // a higher incarnation
					v.advance(10 * time.Second)
					for name, g := range v.members {
						v.kill(g)
						delete(v.members, name)
					}
					for i := 1; i <= clusterSize; i++ {
						v.start(i, at(i+moved), at(i%clusterSize+1+moved), at((i+1)%clusterSize+1+moved))
						v.advance(apart)
					}
					v.awaitConvergence("after the restart", time.Minute)
				})
			})
		}
	}
}

// Each member restarts before it is declared dead, so its peers still have a higher incarnation number for
// it.
func TestRollingRestart(t *testing.T) {
	for _, moved := range []int{0, 100} {
		t.Run(fmt.Sprintf("addresses+%d", moved), func(t *testing.T) {
			withCluster(t, func(t *testing.T, v *cluster) {
				v.startAll()
				for i := 1; i <= clusterSize; i++ {
					name := fmt.Sprintf("n%d", i)
					v.members[name].SetSelf(func(m *Member) { m.MapGeneration = 7 })
					v.advance(time.Second)
					v.kill(v.members[name])
					v.start(i, at(i+moved), at(i%clusterSize+1), at((i+1)%clusterSize+1), at(i%clusterSize+1+moved))
					v.awaitConvergence(name+" is back", 2*time.Minute)
				}
			})
		})
	}
}

func TestOneFailedLinkKillsNoMember(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		for i := 1; i <= 3; i++ {
			v.start(i, at(i), at(1))
		}
		v.awaitConvergence("start", 10*time.Second)
		v.setFaults(func(from, to string) bool { return from == at(1) && to == at(2) }, nil)
		for range 300 {
			v.advance(time.Second)
			for name, g := range v.members {
				if seen := v.seen(g); len(seen) != 3 {
					t.Fatalf("%s sees only %v", name, seen)
				}
			}
		}
	})
}

// A returning node waits only briefly for its seeds, some of which may be hosts that no longer exist.
func TestSilentSeedDelaysNoOther(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.start(1, at(1))
		v.start(2, at(2), at(9), at(1))
		v.advance(200 * time.Millisecond)
		if seen := v.seen(v.members["n2"]); !slices.Contains(seen, "n1") {
			t.Errorf("n2 sees %v, want n1 among them", seen)
		}
	})
}
