package host

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// startWithLeaseFile returns the only node of a cluster with one lock shard.
func startWithLeaseFile(t *testing.T) (*testCluster, *Node) {
	path := filepath.Join(t.TempDir(), "leases.json")
	c := newTestClusterOf(t, 1, func(_ int, cfg *Config) { cfg.LeaseFile = path })
	(&testGateway{c: c}).describe(c.init(1), "a") // waits for a leader
	return c, c.nodes[0]
}

func registerRequest(session byte, ttl time.Duration) *nodev1.Request {
	id := [16]byte{1, session}
	return &nodev1.Request{Id: uint64(session) + 1, Shard: 1, Op: &nodev1.Request_Register{
		Register: &nodev1.Register{SessionId: id[:], Client: "test", TtlMs: uint64(ttl.Milliseconds())},
	}}
}

// unaryAcquireRequest returns an acquire that registers its session.
func unaryAcquireRequest(session byte, ttl time.Duration) *nodev1.Request {
	id := [16]byte{1, session}
	return &nodev1.Request{Id: uint64(session) + 1, Shard: 1, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: &nodev1.SessionHeader{SessionId: id[:], Client: "test", TtlMs: uint64(ttl.Milliseconds())},
		Id:     &nodev1.AcquireId{Seq: 1}, Name: fmt.Sprint(session), Mode: lockv1.Mode_MODE_EXCLUSIVE,
	}}}
}

func registerWithTTL(t *testing.T, n *Node, session byte, ttl time.Duration) {
	t.Helper()
	mustRegister(t, n, registerRequest(session, ttl))
}

// mustRegister sends a Register or a unary acquire, and waits for its success.
func mustRegister(t *testing.T, n *Node, q *nodev1.Request) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	s := n.Exchange(ctx)
	err := s.Send(&nodev1.ExchangeRequest{Requests: []*nodev1.Request{q}})
	var f *nodev1.ExchangeResponse
	for err == nil && len(f.GetResponses()) == 0 {
		f, err = s.Recv()
	}
	if err != nil || f.Responses[0].GetRegister() == nil && f.Responses[0].GetAcquire().GetGranted() == nil {
		t.Fatalf("register: %v, %v", f, err)
	}
}

// A grant can follow the registration at once, and a crash can follow the grant.
func TestRegistrationWaitsForLeaseFile(t *testing.T) { testWaitsForLeaseFile(t, registerRequest) }

func TestUnaryAcquireWaitsForLeaseFile(t *testing.T) { testWaitsForLeaseFile(t, unaryAcquireRequest) }

func testWaitsForLeaseFile(t *testing.T, request func(session byte, ttl time.Duration) *nodev1.Request) {
	_, n := startWithLeaseFile(t)
	for i, ttl := range []time.Duration{10 * time.Second, 15 * time.Second, time.Minute} {
		n.leases.mu.Lock() // as in a slow write
		time.AfterFunc(200*time.Millisecond, n.leases.mu.Unlock)
		began := time.Now()
		mustRegister(t, n, request(byte(i), ttl))
		if until := n.leases.read().Until; until.Before(began.Add(ttl)) && time.Since(began) < leaseFileInterval {
			t.Errorf("a session with a TTL of %v is registered, but the file ends at %v", ttl, until)
		}
	}
}

func TestStalledLeaseFileBlocksNoSession(t *testing.T) {
	_, n := startWithLeaseFile(t)
	n.leases.mu.Lock()
	defer n.leases.mu.Unlock()
	for session := range byte(3) {
		registerWithTTL(t, n, session, time.Minute)
	}
}

// A stream's acquire does not wait for the file, so the file must already cover a session that holds nothing.
func TestLeaseFileCoversSessionWithoutHolds(t *testing.T) {
	c, n := startWithLeaseFile(t)
	registerWithTTL(t, n, 1, time.Minute)
	end := time.Now().Add(time.Minute*51/50 + 6*leaseFileInterval)
	c.eventually("the file to be extended", func() bool { return n.leases.read().Until.After(end) })

	c.nodes[0] = nil
	if err := n.Kill(); err != nil || n.leases.read().Until.After(time.Now()) {
		t.Errorf("after a stop without holds, the file ends at %v (error: %v)", n.leases.read().Until, err)
	}
}

func TestLeaseFileDelaysOnlyUncoveredRegisters(t *testing.T) {
	f := &leaseFile{proc: newProcess(Config{LeaseFile: "unused"}, nil), wake: make(chan struct{}, 1)}
	acquire := &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{}}}
	if _, delayed, _ := f.observe([]*nodev1.Request{acquire}); len(delayed) > 0 || len(f.wake) == 0 {
		t.Errorf("an uncovered acquire: %d delayed, %d updates started; want 0 and 1", len(delayed), len(f.wake))
	}
	f.covered = time.Now().Add(5 * time.Minute)
	long, short := registerRequest(1, 10*time.Minute), registerRequest(2, time.Second)
	ready, delayed, _ := f.observe([]*nodev1.Request{long, acquire, short})
	if !slices.Equal(ready, []*nodev1.Request{acquire, short}) || !slices.Equal(delayed, []*nodev1.Request{long}) {
		t.Errorf("got %v ready and %v delayed, want only the long TTL delayed", ready, delayed)
	}
	f.demand.endWait()
	if _, delayed, _ := f.observe([]*nodev1.Request{long}); len(delayed) > 0 {
		t.Error("a Register is delayed although the wait has ended")
	}

	// The next periodic update can be a whole interval away.
	f.demand, f.covered = leaseDemand{}, leaseEnd(time.Second).Add(leaseFileInterval*9/10)
	if _, delayed, _ := f.observe([]*nodev1.Request{short}); len(delayed) == 0 {
		t.Error("a Register is ready although the file may end before the next update")
	}
}
