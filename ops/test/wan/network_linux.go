package wan

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Limits of a network, and of a machine.
const (
	maxRegions  = 8
	maxHosts    = 250
	maxNetworks = 64
)

// Network is regions with distance between them. Its methods may be called by many
// goroutines at once.
type Network struct {
	Regions []*Region
	relay   *relay
	claim   net.Listener
}

// Region is a part of the network within which there is no distance.
type Region struct {
	// Addrs are the addresses of its hosts.
	Addrs  []string
	id     regionID
	device *os.File
}

// New makes as many regions as there are arguments, with that many hosts each. There is
// no distance between them yet: see Set.
func New(hosts ...int) (*Network, error) {
	if len(hosts) == 0 || len(hosts) > maxRegions || slices.Min(hosts) < 1 || slices.Max(hosts) > maxHosts {
		return nil, fmt.Errorf("regions with %v hosts: there may be 1 to %d, with 1 to %d hosts each", hosts, maxRegions, maxHosts)
	}
	if err := sweep(); err != nil {
		return nil, err
	}
	number, claim, err := claimNumber()
	if err != nil {
		return nil, err
	}
	n := &Network{claim: claim}
	for i, count := range hosts {
		r := &Region{id: regionID{os.Getpid(), number, i}}
		for h := range count {
			r.Addrs = append(r.Addrs, r.id.addr(h+1))
		}
		n.Regions = append(n.Regions, r)
	}
	for _, r := range n.Regions {
		if err := r.open(n.Regions); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	if n.relay, err = newRelay(n.Regions); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// Set changes what happens to packets from one region to another, from now on.
func (n *Network) Set(from, to *Region, l Link) { n.relay.set(from.id.index, to.id.index, l) }

// Count tells what became of the packets from one region to another so far.
func (n *Network) Count(from, to *Region) Count { return n.relay.count(from.id.index, to.id.index) }

// Close removes the regions. Programs that still run in them reach nobody any more.
func (n *Network) Close() error {
	var errs []error
	for _, r := range n.Regions {
		if r.device != nil {
			errs = append(errs, r.device.Close()) // that removes it, too
		}
		if exists(r.id.namespace()) {
			errs = append(errs, r.id.remove())
		}
	}
	if n.relay != nil {
		n.relay.close()
	}
	return errors.Join(append(errs, n.claim.Close())...)
}

// Command is exec.Command for a program that runs in the region.
func (r *Region) Command(name string, args ...string) *exec.Cmd {
	return exec.Command("ip", append([]string{"netns", "exec", r.id.namespace(), name}, args...)...)
}

// open makes the region, with its ways to this process and to the others.
func (r *Region) open(all []*Region) error {
	ns, here := r.id.namespace(), r.id.addr(observer)
	if err := ip(nil,
		"netns add "+ns,
		fmt.Sprintf("link add %s type veth peer name here netns %s", r.id.link(), ns),
		fmt.Sprintf("addr add %s/24 dev %s", here, r.id.link()),
		fmt.Sprintf("link set %s up", r.id.link())); err != nil {
		return err
	}
	if err := inside(ns, func() (err error) {
		// Not the machine's own choice: BBR sends next to nothing for 200 ms every ten
		// seconds, to see how short the way is, and cubic is not allowed everywhere.
		if err := os.WriteFile("/proc/sys/net/ipv4/tcp_congestion_control", []byte("reno"), 0); err != nil {
			return err
		}
		r.device, err = openDevice("wan")
		return err
	}); err != nil {
		return err
	}
	lines := []string{"link set lo up", "link set here up", fmt.Sprintf("link set wan mtu %d txqueuelen %d up", mtu, DefaultQueue)}
	for _, a := range r.Addrs {
		lines = append(lines, fmt.Sprintf("addr add %s/32 dev lo", a))
	}
	lines = append(lines, fmt.Sprintf("route add %s/32 dev here src %s", here, r.Addrs[0]))
	for _, o := range all {
		if o != r {
			lines = append(lines, fmt.Sprintf("route add %s/24 dev wan src %s", o.id.addr(0), r.Addrs[0]))
		}
	}
	return ip([]string{"-n", ns}, lines...)
}

// ip runs several commands of iproute2 at once.
func ip(flags []string, lines ...string) error {
	c := exec.Command("ip", append(flags, "-batch", "-")...)
	c.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("ip (root and iproute2 are needed): %w: %s of:\n%s", err, strings.TrimSpace(string(out)), strings.Join(lines, "\n"))
	}
	return nil
}

// inside calls f on a thread in a namespace, where the sockets and devices that it opens
// stay.
func inside(namespace string, f func() error) error {
	done := make(chan error)
	go func() {
		// It is never unlocked: the thread ends with the goroutine, and nothing else
		// runs there by accident.
		runtime.LockOSThread()
		ns, err := os.Open(filepath.Join(folder, namespace))
		if err == nil {
			err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
			ns.Close()
		}
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// openDevice makes a TUN device, which lives until it is closed.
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
		return nil, fmt.Errorf("making a TUN device: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// claimNumber finds a number that no other network of this machine has. It is free again
// when the listener is closed, or its process gone.
func claimNumber() (int, net.Listener, error) {
	first := rand.IntN(maxNetworks)
	for i := range maxNetworks {
		number := (first + i) % maxNetworks
		if l, err := net.Listen("unix", fmt.Sprintf("@mortise-wan-%d", number)); err == nil {
			return number, l, nil
		}
	}
	return 0, nil, fmt.Errorf("this machine has %d networks already", maxNetworks)
}
