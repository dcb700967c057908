//go:build system

package chaos

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/netns"
)

// network is a set of hosts that are connected by one bridge.
type network struct {
	t      *testing.T
	bridge netns.Namespace
	hosts  int
}

// host is a network namespace with one link to the bridge.
type host struct {
	net  *network
	ns   netns.Namespace
	addr string
	port string // the bridge's end of the link
}

func newNetwork(t *testing.T) *network {
	netns.SkipUnlessRoot(t)
	n := &network{t: t}
	n.must(netns.Sweep())
	n.bridge = n.newNamespace("bridge")
	n.must(n.bridge.IP("link add br0 type bridge", "link set br0 up"))
	return n
}

func (n *network) newNamespace(label string) netns.Namespace {
	ns, err := netns.New(label)
	n.t.Cleanup(func() { n.must(ns.Delete()) })
	n.must(err)
	return ns
}

func (n *network) addHost(name string) *host {
	n.hosts++
	h := &host{net: n, ns: n.newNamespace(name), addr: fmt.Sprint("10.77.0.", n.hosts), port: "p" + name}
	n.must(h.ns.Connect(n.bridge, h.port))
	n.must(n.bridge.IP("link set " + h.port + " master br0"))
	n.must(h.ns.IP("addr add " + h.addr + "/24 dev eth0"))
	return h
}

func (n *network) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

// unplug takes the host's link down.
func (h *host) unplug() (undo func()) {
	h.net.must(h.net.bridge.IP("link set " + h.port + " down"))
	return func() { h.net.must(h.net.bridge.IP("link set " + h.port + " up")) }
}

func (h *host) dropOutbound() (undo func()) { return h.net.dropEgress(h.ns, "eth0") }

func (h *host) dropInbound() (undo func()) { return h.net.dropEgress(h.net.bridge, h.port) }

// dropEgress drops all packets that a device sends, by giving it a queue of length zero.
func (n *network) dropEgress(ns netns.Namespace, dev string) (undo func()) {
	qdisc := func(args string) {
		if out, err := ns.Command("tc", strings.Fields("qdisc "+args)...).CombinedOutput(); err != nil {
			n.t.Fatalf("tc qdisc %s: %v: %s", args, err, out)
		}
	}
	qdisc("replace dev " + dev + " root pfifo limit 0")
	return func() { qdisc("del dev " + dev + " root") }
}

// dropTo drops the packets from h to peer, by mapping the peer's IP address to an unused MAC address.
func (h *host) dropTo(peer *host) (undo func()) {
	h.net.must(h.ns.IP("neigh replace " + peer.addr + " lladdr 02:00:00:00:00:99 nud permanent dev eth0"))
	return func() { h.net.must(h.ns.IP("neigh del " + peer.addr + " dev eth0")) }
}
