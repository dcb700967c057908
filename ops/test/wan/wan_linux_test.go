//go:build system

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

	"github.com/mortise-lock/mortise/ops/test/netns"
)

var long = flag.Bool("long", false, "also assert the precision of delays; needs an idle machine")

const (
	oneWay = 40 * time.Millisecond
	// stepTimeout bounds each wait for a packet that must arrive.
	stepTimeout = 30 * time.Second
	// readBuffer holds all datagrams of a ping, which arrive at once after a stall.
	readBuffer = 1 << 20
)

// network creates regions whose links are all configured as l.
func network(t *testing.T, l Link, hosts ...int) *Network {
	t.Helper()
	netns.SkipUnlessRoot(t)
	n, err := New(hosts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	setAllLinks(n, l)
	return n
}

// setAllLinks configures every link as l.
func setAllLinks(n *Network, l Link) {
	for _, a := range n.Regions {
		for _, b := range n.Regions {
			n.Set(a, b, l)
		}
	}
}

// echo starts a UDP echo server on the last host of a region and returns its address.
func echo(t *testing.T, r *Region) string {
	t.Helper()
	var c net.PacketConn
	if err := r.Namespace.Do(func() (err error) {
		c, err = net.ListenPacket("udp", r.Addrs[len(r.Addrs)-1]+":7")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.(*net.UDPConn).SetReadBuffer(readBuffer)
	go func() {
		for b := make([]byte, 100); ; {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = c.WriteTo(b[:n], from) // the test counts missing replies
		}
	}()
	return c.LocalAddr().String()
}

// dial connects from inside a region, or from the test's own namespace if from is nil.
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
		err = from.Namespace.Do(f)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// ping sends n datagrams, one per interval, and returns the RTTs and sequence numbers of the replies in
// arrival order. It waits long enough for the expected replies to survive a stall, and one second for any other.
func ping(t *testing.T, c net.Conn, n, expected int, interval time.Duration) (rtts []time.Duration, order []uint64) {
	t.Helper()
	_ = c.(*net.UDPConn).SetReadBuffer(readBuffer)
	sent := make([]time.Time, n)
	start := time.Now()
	go func() {
		for i := range sent {
			<-time.After(time.Until(start.Add(time.Duration(i) * interval)))
			sent[i] = time.Now()
			_, _ = c.Write(binary.BigEndian.AppendUint64(nil, uint64(i)))
		}
	}()
	for b := make([]byte, 8); len(rtts) < n; {
		timeout := time.Second
		if len(rtts) < expected {
			timeout = stepTimeout
		}
		_ = c.SetReadDeadline(time.Now().Add(timeout))
		if _, err := c.Read(b); err != nil {
			break
		}
		i := binary.BigEndian.Uint64(b)
		rtts, order = append(rtts, time.Since(sent[i])), append(order, i)
	}
	return rtts, order
}

// TestRoundTrip checks the RTT between regions, and that traffic within a region or from the test process is
// not delayed.
func TestRoundTrip(t *testing.T) {
	n := network(t, Link{Delay: oneWay}, 1, 3)
	at := echo(t, n.Regions[1])
	before := cpuTime(t)
	rtts, _ := ping(t, dial(t, n.Regions[0], "udp", at), 400, 400, 3*time.Millisecond)
	used := cpuTime(t) - before
	if len(rtts) != 400 {
		t.Fatalf("got %d replies, want 400", len(rtts))
	}
	slices.Sort(rtts)
	t.Logf("figure: configured RTT %v: min %v, p50 %v, p99 %v; %v of CPU per datagram, including the endpoints",
		2*oneWay,
		rtts[0], rtts[200], rtts[396], used/800)
	// Check the minimum: machine load delays some packets, but an imprecise relay delays all.
	if off := rtts[0] - 2*oneWay; off < 0 || *long && off > time.Millisecond {
		t.Errorf("the minimum RTT is off by %v", off)
	}
	for _, near := range []*Region{nil, n.Regions[1]} {
		if rtts, _ := ping(t, dial(t, near, "udp", at), 20, 20, oneWay); len(rtts) != 20 ||
			slices.Min(rtts) > oneWay {
			t.Errorf("local RTTs are %v, want 20 without the link's delay", rtts)
		}
	}
}

func cpuTime(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// TestJitterKeepsOrder checks that jitter reorders packets only with Reorder set.
func TestJitterKeepsOrder(t *testing.T) {
	n := network(t, Link{Delay: time.Millisecond, Jitter: 20 * time.Millisecond}, 1, 1)
	c := dial(t, n.Regions[0], "udp", echo(t, n.Regions[1]))
	if _, order := ping(t, c, 200, 200, time.Millisecond); len(order) != 200 || !slices.IsSorted(order) {
		t.Errorf("got %v, want 200 replies in order", order)
	}
	setAllLinks(n, Link{Delay: time.Millisecond, Jitter: 20 * time.Millisecond, Reorder: true})
	if _, order := ping(t, c, 200, 200, time.Millisecond); len(order) != 200 || slices.IsSorted(order) {
		t.Errorf("got %v, want 200 replies out of order", order)
	}
}

// TestStreamThroughLoss checks that a TCP transfer completes with 1% packet loss.
func TestStreamThroughLoss(t *testing.T) {
	n := network(t, Link{Delay: 5 * time.Millisecond, Loss: 0.01}, 1, 1)
	a, b := n.Regions[0], n.Regions[1]
	var l net.Listener
	if err := b.Namespace.Do(func() (err error) {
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
		_, _ = io.Copy(c, bytes.NewReader(sent)) // the reader detects a short transfer
	}()
	start := time.Now()
	c := dial(t, a, "tcp", l.Addr().String())
	_ = c.SetDeadline(start.Add(30 * time.Second))
	got, err := io.ReadAll(c)
	if err != nil || !bytes.Equal(got, sent) {
		t.Errorf("received %d of %d bytes: %v", len(got), len(sent), err)
	}
	t.Logf("figure: %d KiB in %v, packets there %+v, back %+v", len(got)>>10, time.Since(start).Round(time.Millisecond),
		n.Stats(b, a), n.Stats(a, b))
	if n.Stats(b, a).Lost == 0 {
		t.Error("the link dropped no packets")
	}
}

// TestCut checks that a cut drops all packets in one direction until it is healed, and affects neither the
// reverse direction nor the test process's link.
func TestCut(t *testing.T) {
	n := network(t, Link{Delay: time.Millisecond}, 1, 1)
	a, b := n.Regions[0], n.Regions[1]
	at := echo(t, b)
	c := dial(t, a, "udp", at)
	replies := func(c net.Conn, expected int) int {
		rtts, _ := ping(t, c, 10, expected, time.Millisecond)
		return len(rtts)
	}
	initial := replies(c, 10)
	n.Set(b, a, Link{Delay: time.Millisecond, Cut: true})
	before := n.Stats(a, b).Relayed
	cut := replies(c, 0)
	// After a stall, some requests or their replies have not reached the relay yet.
	for end := time.Now().Add(stepTimeout); n.Stats(b, a).Lost < 10 && time.Now().Before(end); {
		<-time.After(10 * time.Millisecond)
	}
	local, relayed := replies(dial(t, nil, "udp", at), 10), n.Stats(a, b).Relayed-before
	n.Set(b, a, Link{Delay: time.Millisecond})
	if back := replies(c, 10); initial != 10 || cut != 0 || relayed != 10 || local != 10 || back != 10 {
		t.Errorf("of 10 pings: %d replies before the cut; during it %d replies (want 0), %d requests relayed, %d "+
			"local replies; %d replies after it", initial, cut, relayed, local, back)
	}
}

// TestOnMarker checks that a fault can start exactly at the packet with a marker.
func TestOnMarker(t *testing.T) {
	n := network(t, Link{}, 1, 1)
	a, b := n.Regions[0], n.Regions[1]
	c := dial(t, a, "udp", echo(t, b))
	const marked = 5
	n.OnMarker(a, b, string(binary.BigEndian.AppendUint64(nil, marked)), func() { n.Set(a, b, Link{Cut: true}) })
	if _, order := ping(t, c, 10, marked, time.Millisecond); len(order) != marked {
		t.Errorf("got the replies %v, want those before %d", order, marked)
	}
}

// TestNamespacesAreDeleted checks that Close deletes the namespaces, and that New deletes those of a killed
// process.
func TestNamespacesAreDeleted(t *testing.T) {
	if os.Getenv("MORTISE_WAN_LEAVE") != "" {
		if _, err := New(1, 1); err != nil {
			t.Fatal(err)
		}
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // exit without cleanup
	}
	left := func(pid int) (names []string) {
		names, err := filepath.Glob(fmt.Sprintf("/run/netns/mortise-%d-*", pid))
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
		t.Errorf("namespaces left after Close: %v", names)
	}
	killed := exec.Command(os.Args[0], "-test.run", "^TestNamespacesAreDeleted$")
	killed.Env = append(os.Environ(), "MORTISE_WAN_LEAVE=1")
	if out, err := killed.CombinedOutput(); err == nil {
		t.Fatalf("the child process was not killed: %s", out)
	}
	if names := left(killed.Process.Pid); len(names) != 2 {
		t.Fatalf("the killed process left %v, want its 2 regions", names)
	}
	network(t, Link{}, 1)
	if names := left(killed.Process.Pid); len(names) > 0 {
		t.Errorf("namespaces of the killed process were not deleted: %v", names)
	}
}
