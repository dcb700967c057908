package host

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// allJoined waits until every node knows every other.
func (c *testCluster) allJoined() {
	c.t.Helper()
	c.eventually("all nodes joined", func() bool {
		for _, n := range c.nodes {
			if len(n.gossip.Members()) != len(c.nodes) {
				return false
			}
		}
		return true
	})
}

// TestInitsAtOnce: of inits at all nodes at once one makes the cluster, and the
// others say that they did not.
func TestInitsAtOnce(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	errs := make(chan error, len(c.nodes))
	for _, n := range c.nodes {
		go func() {
			_, err := admin{n: n}.Init(t.Context(), &placementv1.InitRequest{Shards: new(uint32(2))})
			errs <- err
		}()
	}
	made := 0
	for range c.nodes {
		err := <-errs
		switch status.Code(err) {
		case codes.OK:
			made++
		case codes.Aborted, codes.AlreadyExists, codes.FailedPrecondition: // too late, each at another moment
		default:
			t.Errorf("an init: %v", err)
		}
	}
	if made != 1 {
		t.Fatalf("%d inits made a cluster", made)
	}
	c.ready()
	for _, n := range c.nodes {
		if n.clusterID() != c.nodes[0].clusterID() {
			t.Error("two clusters were made")
		}
	}
	for _, n := range c.nodes {
		if _, err := (admin{n: n}).Init(t.Context(), &placementv1.InitRequest{}); status.Code(err) != codes.AlreadyExists {
			t.Errorf("an init afterwards: %v", err)
		}
	}
}

// TestInitChecksFirst: what can never work is rejected whoever has joined, before
// anybody is waited for.
func TestInitChecksFirst(t *testing.T) {
	c := newTestCluster(t, 1)
	for want, q := range map[string]*placementv1.InitRequest{
		"nodes must be 1, or 3 to":       {Nodes: new(uint32(0))},
		"or 3 to 4096; 2 is not":         {Nodes: new(uint32(2))},
		"shards must be 1 to 4096; 0 ":   {Shards: new(uint32(0))},
		"shards must be 1 to 4096; 4097": {Shards: new(uint32(4097))},
		"token_floor must be below":      {TokenFloor: new(uint64(1 << 52))},
	} {
		if _, err := (admin{n: c.nodes[0]}).Init(t.Context(), q); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", q, err, want)
		}
	}
	if _, err := (admin{n: c.nodes[0]}).Init(t.Context(), &placementv1.InitRequest{}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("with nothing wrong: %v", err)
	}
	if _, err := (admin{n: c.nodes[0]}).ClusterStatus(t.Context(), nil); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "run mortise server init") {
		t.Errorf("the status of an idle node: %v", err)
	}
}

// TestIdleNodeBesideACluster: a node that can't join the cluster around it must not
// ask for an init.
func TestIdleNodeBesideACluster(t *testing.T) {
	t.Parallel()
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 3 {
			cfg.KeyCheck = "another key"
		}
	})
	c.init(1)
	c.nodes, c.gossip = append(c.nodes, nil), append(c.gossip, "")
	c.start(3)
	c.eventually("the cluster has rejected it", func() bool {
		m, err := c.nodes[3].foreignMap()
		if err != nil || m == nil {
			return false
		}
		err = c.nodes[3].join(m.ClusterId, 1)
		return status.Code(err) == codes.PermissionDenied && strings.Contains(err.Error(), "cluster_key")
	})
	c.eventually("the idle node hears the cluster", func() bool {
		_, err := (admin{n: c.nodes[3]}).ClusterStatus(t.Context(), nil)
		text := status.Convert(err).Message()
		return status.Code(err) == codes.Unavailable && strings.HasPrefix(text, "node n4 is not part of cluster "+c.nodes[0].clusterID()) && !strings.Contains(text, "init")
	})
}

// planAt stores an init's plan at a node, as if its answer had been lost.
func planAt(t *testing.T, n *Node) *initPlan {
	t.Helper()
	p, err := n.planInit(&placementv1.InitRequest{Shards: new(uint32(2))})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.savePlan(p); err != nil {
		t.Fatal(err)
	}
	return p
}

// TestInitThatMeetsAnother: plans that were made before either was carried out.
func TestInitThatMeetsAnother(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	planAt(t, c.nodes[2])
	planAt(t, c.nodes[1])
	q := &placementv1.InitRequest{Shards: new(uint32(2))}
	for what, q := range map[string]*placementv1.InitRequest{
		"nodes": {Nodes: new(uint32(4))}, "shards": {Shards: new(uint32(3))}, "token_floor": {TokenFloor: new(uint64(7))},
		"replicas": {Replicas: new(uint32(3))},
	} {
		if _, err := (admin{n: c.nodes[2]}).Init(t.Context(), q); status.Code(err) != codes.Aborted || !strings.Contains(err.Error(), what+" is") {
			t.Errorf("a repetition with other %s: %v", what, err)
		}
	}
	r, err := admin{n: c.nodes[2]}.Init(t.Context(), q)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (admin{n: c.nodes[1]}).Init(t.Context(), q); status.Code(err) != codes.Aborted || !strings.Contains(err.Error(), "changed nothing") {
		t.Fatalf("the second init: %v", err)
	}
	if _, err := (admin{n: c.nodes[1]}).Init(t.Context(), q); status.Code(err) != codes.AlreadyExists || !strings.Contains(err.Error(), r.Map.ClusterId) {
		t.Fatalf("the second init, again: %v", err)
	}
	c.ready()
}

// TestInitStopsAtTheFirstNode: nobody gets a part while it is open whether the
// first node takes its own.
func TestInitStopsAtTheFirstNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.allJoined()
	planAt(t, c.nodes[1])
	if err := c.nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	if _, err := (admin{n: c.nodes[1]}).Init(t.Context(), &placementv1.InitRequest{}); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "node n1") {
		t.Errorf("an init whose first node is down: %v", err)
	}
	for _, n := range c.nodes[1:] {
		if _, ok := n.store.Identity(); ok {
			t.Errorf("%s has a part", n.cfg.Name)
		}
	}
}

// TestBootstrapSaysWhetherTheNodeRuns: not whether its directory has an identity.
func TestBootstrapSaysWhetherTheNodeRuns(t *testing.T) {
	c := newTestCluster(t, 1)
	m := c.init(1)
	n := c.nodes[0]
	q := &nodev1.BootstrapRequest{Map: m, Node: 1}
	if err := n.bootstrap(q); err != nil {
		t.Errorf("repeated: %v", err)
	}
	other := &nodev1.BootstrapRequest{Map: mapOf(t, strings.Repeat("0", 32)), Node: 1}
	if err := n.bootstrap(other); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("for another cluster: %v", err)
	}
	r := n.running.Swap(nil)
	if err := n.bootstrap(q); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "is starting") {
		t.Errorf("while it starts: %v", err)
	}
	n.running.Store(r)
	n.dead.Store(true)
	if err := n.bootstrap(q); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "can't go on") {
		t.Errorf("after its end: %v", err)
	}
}

func mapOf(t *testing.T, cluster string) *placementv1.Map {
	t.Helper()
	m, err := placement.InitialMap(cluster, []placement.NodeInfo{{Name: "n1", Address: "127.0.0.1:1", Region: "eu"}}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// TestFirstStates: what an earlier try left on its way to the disk does not
// count for a later one.
func TestFirstStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFirstStates()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := f.wait(short, f.submit(3)); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		count, ended := f.submit(3), make(chan error, 1)
		go func() { ended <- f.wait(t.Context(), count) }()
		f.done(3)
		synctest.Wait()
		select {
		case <-ended:
			t.Fatal("the first try's states were taken for the second's")
		default:
		}
		f.done(2)
		f.done(1)
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
	})
}

// TestCopiedName: a node with another's name is told so, before there is a
// cluster and when it comes to one, where nobody's disk was lost.
func TestCopiedName(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	copied := c.config(0)
	copied.DataDir = t.TempDir()
	start := func() *Node {
		copied.Gossip.Join = c.gossip
		n, err := Open(copied)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	second := start()
	c.eventually("an init that says so", func() bool {
		_, err := admin{n: c.nodes[1]}.Init(t.Context(), &placementv1.InitRequest{Nodes: new(uint32(4))})
		return strings.Contains(err.Error(), "two nodes are named n1, at ") && strings.Contains(err.Error(), second.Address())
	})
	if err := second.Kill(); err != nil {
		t.Fatal(err)
	}
	c.eventually("one n1 alone", func() bool { return len(c.nodes[1].gossip.Namesakes())+len(c.nodes[0].gossip.Namesakes()) == 0 })
	c.init(1)
	second = start()
	select {
	case err := <-c.fatal:
		if !strings.Contains(err.Error(), "has a node of this name already") || !strings.Contains(err.Error(), c.nodes[0].Address()) {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("it goes on")
	}
	_ = second.Kill()
}
