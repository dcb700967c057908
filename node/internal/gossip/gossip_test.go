package gossip

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
)

// eventually polls a condition for up to 20 s, since gossip has no convergence signal.
func eventually(t *testing.T, desc string, ok func() bool) {
	t.Helper()
	deadline := time.NewTimer(20 * time.Second)
	defer deadline.Stop()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline.C:
			t.Fatalf("timed out waiting for: %s", desc)
		case <-tick.C:
		}
	}
}

func start(t *testing.T, name string, join ...string) *Gossip {
	t.Helper()
	g, err := Start(Config{Self: Member{Name: name, Address: "127.0.0.1:1", Region: "eu", Zone: "a"},
		Listen: "127.0.0.1:0",
		Join:   join, Keys: clusterkey.Fixed("0123456789abcdef0123456789abcdef")})
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func names(g *Gossip) string {
	var s []string
	for _, m := range g.Members() {
		s = append(s, fmt.Sprintf("%s/%s/%d", m.Name, m.Zone, m.Node))
	}
	return strings.Join(s, " ")
}

func TestMembersFindEachOther(t *testing.T) {
	a := start(t, "a")
	defer a.Close()
	b := start(t, "b", a.Addr())
	defer b.Close()
	c := start(t, "c", b.Addr())
	for _, g := range []*Gossip{a, b, c} {
		eventually(t, "three members", func() bool { return names(g) == "a/a/0 b/a/0 c/a/0" })
	}
	c.SetSelf(func(m *Member) { m.Node, m.Name = 3, "x" })
	eventually(t, "c advertises its node ID and keeps its name", func() bool { return names(a) == "a/a/0 b/a/0 c/a/3" })
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "c left", func() bool { return names(a) == "a/a/0 b/a/0" })
}

// When a whole cluster stops, the peers leave before a node has told them.
func TestCloseAtOnce(t *testing.T) {
	a := start(t, "a")
	b := start(t, "b", a.Addr())
	eventually(t, "two members", func() bool { return names(a) == "a/a/0 b/a/0" && names(b) == names(a) })
	errs := make(chan error)
	go func() { errs <- a.Close() }()
	if err := errors.Join(b.Close(), <-errs); err != nil {
		t.Error(err)
	}
}

func TestLongNames(t *testing.T) {
	pod := func(release, namespace int) string {
		name := strings.Repeat("r", release)
		return name + "-0." + name + "-peers." + strings.Repeat("n", namespace) + ".svc.cluster.local"
	}
	a := start(t, "a")
	defer a.Close()
	label := strings.Repeat("x", 64)
	for i, host := range []string{pod(33, 23), pod(53, 63), strings.Repeat("h", 253)} {
		self := Member{
			Name: fmt.Sprint("long", i), Address: host + ":17422", GatewayAddress: host + ":17420",
			HTTPAddress: host + ":17421", Region: label, Zone: label, Nonce: math.MaxUint64,
		}
		g, err := Start(Config{Self: self, Listen: "127.0.0.1:0", Join: []string{a.Addr()},
			Keys: clusterkey.Fixed("0123456789abcdef0123456789abcdef")})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = g.Close() })
		advertises := func(node uint64) bool {
			return slices.ContainsFunc(a.Members(), func(m Member) bool {
				return m.Address == self.Address && m.Zone == label && m.Node == node
			})
		}
		eventually(t, "the node's address", func() bool { return advertises(0) })
		g.SetSelf(func(m *Member) {
			m.ClusterID, m.Node, m.Nonce = strings.Repeat("c", 32), 4096, 0
			m.MapGeneration, m.MapSegment = 1e9, math.MaxUint64
		})
		eventually(t, "the node's ID", func() bool { return advertises(4096) })
	}
}

func TestMetadataIsBounded(t *testing.T) {
	_, err := Start(Config{Self: Member{Name: "a", Region: strings.Repeat("x", 600)}, Listen: "127.0.0.1:0"})
	if err == nil || !strings.Contains(err.Error(), "shorter") {
		t.Fatal(err)
	}
}
