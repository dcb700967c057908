package wan

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/netns"
	"golang.org/x/sys/unix"
)

const (
	maxRegions  = 8   // per network
	maxHosts    = 250 // per region
	maxNetworks = 64  // per machine

	testHost = 254 // host number of the test process in each region's subnet
)

// Network is a set of regions and the links between them. It is safe for concurrent use.
type Network struct {
	Regions []*Region
	relay   *relay
	claim   net.Listener
}

// Region is a group of hosts with no added latency between them.
type Region struct {
	// Addrs are the addresses of its hosts.
	Addrs []string
	// Namespace is shared by all hosts of the region.
	Namespace netns.Namespace

	index  int // in Network.Regions
	subnet int // unique on this machine; subnet%maxRegions == index
	device *os.File
}

// addr returns a host's address. Each region has a /24 of 198.18.0.0/15, the range reserved for benchmarks.
func (r *Region) addr(host int) string {
	return fmt.Sprintf("198.%d.%d.%d", 18+r.subnet/256, r.subnet%256, host)
}

// New creates one region per argument, with that many hosts. Links have no delay until Set is called.
func New(hosts ...int) (*Network, error) {
	if len(hosts) == 0 || len(hosts) > maxRegions || slices.Min(hosts) < 1 || slices.Max(hosts) > maxHosts {
		return nil, fmt.Errorf("invalid host counts %v: want 1 to %d regions with 1 to %d hosts each",
			hosts, maxRegions, maxHosts)
	}
	if err := netns.Sweep(); err != nil {
		return nil, err
	}
	number, claim, err := claimNumber()
	if err != nil {
		return nil, err
	}
	n := &Network{claim: claim}
	for i, count := range hosts {
		r := &Region{index: i, subnet: number*maxRegions + i}
		for h := range count {
			r.Addrs = append(r.Addrs, r.addr(h+1))
		}
		n.Regions = append(n.Regions, r)
	}
	for _, r := range n.Regions {
		if err := r.open(n.Regions); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	n.relay, err = newRelay(n.Regions)
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// Set configures the link from one region to another. Packets in flight are unaffected.
func (n *Network) Set(from, to *Region, l Link) { n.relay.set(from.index, to.index, l) }

// OnMarker calls f once, when the first packet that contains marker is about to enter the link from one region to
// another. A call of Set in f applies to that packet, so a test can start a fault at an exact message. A marker that
// spans two packets is missed. OnMarker replaces the link's previous marker.
func (n *Network) OnMarker(from, to *Region, marker string, f func()) {
	n.relay.triggers[from.index][to.index].Store(&trigger{[]byte(marker), f})
}

// Stats returns the counters of the link from one region to another.
func (n *Network) Stats(from, to *Region) Stats { return n.relay.stats(from.index, to.index) }

// Close deletes the regions. Processes that still run in them lose all connectivity.
func (n *Network) Close() error {
	var errs []error
	for _, r := range n.Regions {
		if r.device != nil {
			errs = append(errs, r.device.Close()) // also deletes the device
		}
		errs = append(errs, r.Namespace.Delete())
	}
	if n.relay != nil {
		n.relay.close()
	}
	return errors.Join(append(errs, n.claim.Close())...)
}

// open creates the region's namespace, with routes to the test process and to the other regions.
func (r *Region) open(all []*Region) (err error) {
	port, testAddr := fmt.Sprint("mwan", r.subnet), r.addr(testHost)
	r.Namespace, err = netns.New(port)
	if err != nil {
		return err
	}
	var local netns.Namespace
	err = errors.Join(r.Namespace.Connect(local, port), local.IP("addr add "+testAddr+"/24 dev "+port))
	if err != nil {
		return err
	}
	err = r.Namespace.Do(func() (err error) {
		// Use Reno regardless of the machine's default. BBR nearly stops sending for 200 ms every ten seconds
		// to probe the RTT, and CUBIC is not permitted in namespaces on every machine.
		if err := os.WriteFile("/proc/sys/net/ipv4/tcp_congestion_control", []byte("reno"), 0); err != nil {
			return err
		}
		r.device, err = openDevice("wan")
		return err
	})
	if err != nil {
		return err
	}
	lines := []string{fmt.Sprintf("link set wan mtu %d txqueuelen %d up", mtu, DefaultQueue)}
	for _, a := range r.Addrs {
		lines = append(lines, fmt.Sprintf("addr add %s/32 dev lo", a))
	}
	lines = append(lines, fmt.Sprintf("route add %s/32 dev eth0 src %s", testAddr, r.Addrs[0]))
	for _, o := range all {
		if o != r {
			lines = append(lines, fmt.Sprintf("route add %s/24 dev wan src %s", o.addr(0), r.Addrs[0]))
		}
	}
	return r.Namespace.IP(lines...)
}

// openDevice creates a TUN device, which exists until the file is closed.
func openDevice(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("/dev/net/tun: %w", err)
	}
	request, err := unix.NewIfreq(name)
	if err == nil {
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("creating a TUN device: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// claimNumber reserves a machine-wide network number by listening on an abstract socket. Closing the listener
// or exiting releases it.
func claimNumber() (int, net.Listener, error) {
	first := rand.IntN(maxNetworks)
	for i := range maxNetworks {
		number := (first + i) % maxNetworks
		if l, err := net.Listen("unix", fmt.Sprintf("@mortise-wan-%d", number)); err == nil {
			return number, l, nil
		}
	}
	return 0, nil, fmt.Errorf("all %d network numbers are in use", maxNetworks)
}
