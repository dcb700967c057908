package wan

import (
	"bytes"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"
)

var long = flag.Bool("long", false, "also assert the precision of delays; needs an idle machine")

const oneWay = 40 * time.Millisecond

// network makes regions that are as far from each other as the link says.
func network(t *testing.T, l Link, hosts ...int) *Network {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("run as root to enable: the test creates network namespaces")
	}
	n, err := New(hosts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	between(n, l)
	return n
}

// between sets all links alike.
func between(n *Network, l Link) {
	for _, a := range n.Regions {
		for _, b := range n.Regions {
			n.Set(a, b, l)
		}
	}
}

// echo answers datagrams at the last host of a region.
func echo(t *testing.T, r *Region) string {
	t.Helper()
	var c net.PacketConn
	if err := inside(r.id.namespace(), func() (err error) {
		c, err = net.ListenPacket("udp", r.Addrs[len(r.Addrs)-1]+":7")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() {
		for b := make([]byte, 100); ; {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = c.WriteTo(b[:n], from) // a lost answer is what is looked at
		}
	}()
	return c.LocalAddr().String()
}

// dial reaches an address from within a region; nil: from beside the network.
func dial(t *testing.T, from *Region, protocol, addr string) net.Conn {
	t.Helper()
	var c net.Conn
	f := func() (err error) {
		c, err = net.DialTimeout(protocol, addr, 10*time.Second)
		return err
	}
	err := error(nil)
	if from == nil {
		err = f()
	} else {
		err = inside(from.id.namespace(), f)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// ping sends n datagrams, one each interval, and returns the round trips of those that
// came back, in the order of coming.
func ping(t *testing.T, c net.Conn, n int, every, patience time.Duration) (trips []time.Duration, order []uint64) {
	t.Helper()
	sent := make([]time.Time, n)
	begun := time.Now()
	go func() {
		for i := range sent {
			<-time.After(time.Until(begun.Add(time.Duration(i) * every)))
			sent[i] = time.Now()
			_, _ = c.Write(binary.BigEndian.AppendUint64(nil, uint64(i)))
		}
	}()
	_ = c.SetReadDeadline(begun.Add(time.Duration(n)*every + patience))
	for b := make([]byte, 8); len(trips) < n; {
		if _, err := c.Read(b); err != nil {
			break
		}
		i := binary.BigEndian.Uint64(b)
		trips, order = append(trips, time.Since(sent[i])), append(order, i)
	}
	return trips, order
}

// TestRoundTrip: the way takes as long as it should, and there is none to one's own
// region, nor from beside.
func TestRoundTrip(t *testing.T) {
	n := network(t, Link{Delay: oneWay}, 1, 3)
	at := echo(t, n.Regions[1])
	before := processorTime(t)
	trips, _ := ping(t, dial(t, n.Regions[0], "udp", at), 400, 3*time.Millisecond, 5*time.Second)
	used := processorTime(t) - before
	if len(trips) != 400 {
		t.Fatalf("%d of 400 came back", len(trips))
	}
	slices.Sort(trips)
	t.Logf("figure: round trip of %v: at least %v, median %v, p99 %v; %v of processor time per datagram, those who talk included", 2*oneWay,
		trips[0], trips[200], trips[396], used/800)
	// A busy machine makes most of them late; a relay that is not precise does it to all.
	if off := trips[0] - 2*oneWay; off < 0 || *long && off > time.Millisecond {
		t.Errorf("the shortest is %v off", off)
	}
	for _, near := range []*Region{nil, n.Regions[1]} {
		if trips, _ := ping(t, dial(t, near, "udp", at), 20, time.Millisecond, time.Second); len(trips) != 20 || slices.Min(trips) > oneWay {
			t.Errorf("without a distance: %v", trips)
		}
	}
}

func processorTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// TestJitterKeepsOrder unless it is told not to.
func TestJitterKeepsOrder(t *testing.T) {
	n := network(t, Link{Delay: time.Millisecond, Jitter: 20 * time.Millisecond}, 1, 1)
	c := dial(t, n.Regions[0], "udp", echo(t, n.Regions[1]))
	if _, order := ping(t, c, 200, time.Millisecond, time.Second); len(order) != 200 || !slices.IsSorted(order) {
		t.Errorf("they came as %v", order)
	}
	between(n, Link{Delay: time.Millisecond, Jitter: 20 * time.Millisecond, Reorder: true})
	if _, order := ping(t, c, 200, time.Millisecond, time.Second); len(order) != 200 || slices.IsSorted(order) {
		t.Errorf("none overtook another: %v", order)
	}
}

// TestStreamThroughLoss: TCP gets everything through a link that loses one packet in a
// hundred.
func TestStreamThroughLoss(t *testing.T) {
	n := network(t, Link{Delay: 5 * time.Millisecond, Loss: 0.01}, 1, 1)
	a, b := n.Regions[0], n.Regions[1]
	var l net.Listener
	if err := inside(b.id.namespace(), func() (err error) {
		l, err = net.Listen("tcp", b.Addrs[0]+":80")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	sent := bytes.Repeat([]byte("0123456789abcdef"), 1<<17)
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		_, _ = io.Copy(c, bytes.NewReader(sent)) // what is missing is noticed
	}()
	begun := time.Now()
	c := dial(t, a, "tcp", l.Addr().String())
	_ = c.SetDeadline(begun.Add(30 * time.Second))
	got, err := io.ReadAll(c)
	if err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d of %d bytes came, %v", len(got), len(sent), err)
	}
	t.Logf("figure: %d KiB in %v, packets there %+v, back %+v", len(got)>>10, time.Since(begun).Round(time.Millisecond), n.Count(b, a), n.Count(a, b))
	if n.Count(b, a).Lost == 0 {
		t.Error("nothing was lost on the way")
	}
}

// TestCut: a link that is cut in one direction carries nothing there, and everything
// after its return; the other direction and the way from beside don't notice.
func TestCut(t *testing.T) {
	n := network(t, Link{Delay: time.Millisecond}, 1, 1)
	a, b := n.Regions[0], n.Regions[1]
	at := echo(t, b)
	c := dial(t, a, "udp", at)
	heard := func(c net.Conn) int {
		trips, _ := ping(t, c, 10, time.Millisecond, time.Second)
		return len(trips)
	}
	whole := heard(c)
	n.Set(b, a, Link{Delay: time.Millisecond, Cut: true})
	before := n.Count(a, b).Relayed
	cut, beside, there := heard(c), heard(dial(t, nil, "udp", at)), n.Count(a, b).Relayed-before
	n.Set(b, a, Link{Delay: time.Millisecond})
	if back := heard(c); whole != 10 || cut != 0 || there != 10 || beside != 10 || back != 10 {
		t.Errorf("of 10 datagrams came back: %d; with the way back cut %d, though %d arrived, and %d from beside; then %d", whole, cut, there, beside, back)
	}
}

// TestNothingIsLeft: regions go with Close, and those of a killed process with the next
// New.
func TestNothingIsLeft(t *testing.T) {
	if os.Getenv("MORTISE_WAN_LEAVE") != "" {
		if _, err := New(1, 1); err != nil {
			t.Fatal(err)
		}
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // nothing that runs at an end runs now
	}
	left := func(pid int) (names []string) {
		names, err := filepath.Glob(filepath.Join(folder, fmt.Sprintf("mortise-wan%d-*", pid)))
		if err != nil {
			t.Fatal(err)
		}
		return names
	}
	n, err := New(1)
	if err != nil {
		t.Skip("run as root to enable: the test creates network namespaces:", err)
	}
	if err := n.Close(); err != nil {
		t.Error(err)
	}
	if names := left(os.Getpid()); len(names) > 0 {
		t.Errorf("after Close there are %v", names)
	}
	killed := exec.Command(os.Args[0], "-test.run", "^TestNothingIsLeft$")
	killed.Env = append(os.Environ(), "MORTISE_WAN_LEAVE=1")
	if out, err := killed.CombinedOutput(); err == nil {
		t.Fatalf("it should have been killed: %s", out)
	}
	if names := left(killed.Process.Pid); len(names) != 2 {
		t.Fatalf("the killed process left %v, want its 2 regions", names)
	}
	network(t, Link{}, 1)
	if names := left(killed.Process.Pid); len(names) > 0 {
		t.Errorf("of the killed process there are %v", names)
	}
}
