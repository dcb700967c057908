package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// startWithLeaseFile returns the only node of a cluster with one lock shard.
func startWithLeaseFile(t *testing.T) (*testCluster, *Node) {
	path := filepath.Join(t.TempDir(), "leases.json")
	c := newTestClusterOf(t, 1, func(_ int, cfg *Config) { cfg.LeaseFile = path })
	(&testGateway{c: c}).describe(c.init(1), "a") // waits for a leader
	return c, c.nodes[0]
}

// acquireRequest returns an acquire that registers its session.
func acquireRequest(session byte, ttl time.Duration) *nodev1.Request {
	id := [16]byte{1, session}
	return &nodev1.Request{Id: uint64(session) + 1, Shard: 1, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: &nodev1.SessionHeader{SessionId: id[:], Client: "test", TtlMs: uint64(ttl.Milliseconds())},
		Id:     &nodev1.AcquireId{Seq: 1}, Name: fmt.Sprint(session), Mode: lockv1.Mode_MODE_EXCLUSIVE,
	}}}
}

// cancelRequest returns a request that registers its session without a grant.
func cancelRequest(session byte, ttl time.Duration) *nodev1.Request {
	q := acquireRequest(session, ttl)
	a := q.GetAcquire()
	q.Op = &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{Header: a.Header, Id: a.Id, Name: a.Name}}
	return q
}

// mustRegister sends an acquire or a cancel, and waits for its success.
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
	if err != nil || f.Responses[0].GetDone() == nil && f.Responses[0].GetAcquire().GetGranted() == nil {
		t.Fatalf("register: %v, %v", f, err)
	}
}

// A crash can follow the grant at once.
func TestAcquireWaitsForLeaseFile(t *testing.T) {
	_, n := startWithLeaseFile(t)
	for i, ttl := range []time.Duration{10 * time.Second, 15 * time.Second, time.Minute} {
		n.leases.mu.Lock() // as in a slow write
		time.AfterFunc(200*time.Millisecond, n.leases.mu.Unlock)
		began := time.Now()
		mustRegister(t, n, acquireRequest(byte(i), ttl))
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
		mustRegister(t, n, acquireRequest(session, time.Minute))
	}
}

// The file covers a session that holds nothing, so that its next acquire need not wait.
func TestLeaseFileCoversSessionWithoutHolds(t *testing.T) {
	c, n := startWithLeaseFile(t)
	mustRegister(t, n, cancelRequest(1, time.Minute))
	end := time.Now().Add(time.Minute*51/50 + 6*leaseFileInterval)
	c.eventually("the file to be extended", func() bool { return n.leases.read().Until.After(end) })

	c.nodes[0] = nil
	if err := n.Kill(); err != nil || n.leases.read().Until.After(time.Now()) {
		t.Errorf("after a stop without holds, the file ends at %v (error: %v)", n.leases.read().Until, err)
	}
}

// A grant can apply before the node has synced it, so the file must follow the syncs and not the grants.
func TestLeaseFileFollowsLog(t *testing.T) {
	_, n := startWithLeaseFile(t)
	update := func() { n.leases.update(n.maps.get(), n.member.Load().workers, false) }
	n.leases.mu.Lock()
	n.leases.record.Until = time.Now().Add(time.Hour) // no lease needs an update
	n.leases.mu.Unlock()
	update()

	mustRegister(t, n, cancelRequest(1, time.Minute))
	synced := n.witness.Batch()
	update()
	if got := n.leases.read().Position.GetBatch(); got < synced {
		t.Errorf("the file records batch %d, but the node has synced batch %d", got, synced)
	}
}

func TestFailedLeaseFileWriteIsRetried(t *testing.T) {
	_, n := startWithLeaseFile(t)
	path := n.proc.cfg.LeaseFile
	n.leases.mu.Lock()
	err := errors.Join(os.Remove(path), os.Mkdir(path, 0o700)) // a file cannot replace a directory
	n.leases.write(n.maps.get(), n.leases.record.Until)
	err = errors.Join(err, os.Remove(path))
	n.leases.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	n.leases.update(n.maps.get(), n.member.Load().workers, false)
	if n.leases.read().Cluster == "" {
		t.Error("the file is still missing")
	}
}

func TestLeaseFileDelaysOnlyUncoveredAcquires(t *testing.T) {
	f := &leaseFile{proc: newProcess(Config{LeaseFile: "unused"}, nil), wake: make(chan struct{}, 1)}
	fast := &nodev1.Request{Op: &nodev1.Request_Fast{Fast: &nodev1.Fast{}}}
	if _, delayed, _ := f.observe([]*nodev1.Request{fast}); len(delayed) > 0 || len(f.wake) == 0 {
		t.Errorf("an uncovered fast operation: %d delayed, %d updates started; want 0 and 1", len(delayed), len(f.wake))
	}
	f.covered = time.Now().Add(5 * time.Minute)
	long, short := acquireRequest(1, 10*time.Minute), acquireRequest(2, time.Second)
	ready, delayed, _ := f.observe([]*nodev1.Request{long, fast, short})
	if !slices.Equal(ready, []*nodev1.Request{fast, short}) || !slices.Equal(delayed, []*nodev1.Request{long}) {
		t.Errorf("got %v ready and %v delayed, want only the long TTL delayed", ready, delayed)
	}
	f.demand.endWait()
	if _, delayed, _ := f.observe([]*nodev1.Request{long}); len(delayed) > 0 {
		t.Error("an acquire is delayed although the wait has ended")
	}

	// The next periodic update can be a whole interval away.
	f.demand, f.covered = leaseDemand{}, leaseEnd(time.Second).Add(leaseFileInterval*9/10)
	if _, delayed, _ := f.observe([]*nodev1.Request{short}); len(delayed) == 0 {
		t.Error("an acquire is ready although the file may end before the next update")
	}
}
