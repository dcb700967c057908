package host

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/rollback"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// startWithLeaseFile returns a cluster with one node and one lock shard, and a mutex that stalls the updates of its
// lease file.
func startWithLeaseFile(t *testing.T) (*testCluster, *sync.Mutex) {
	stall := new(sync.Mutex)
	path := filepath.Join(t.TempDir(), "leases.json")
	c := newTestClusterOf(t, 1, func(_ int, cfg *Config) {
		cfg.LeaseFile = path
		cfg.BeforeLeaseUpdate = func() {
			stall.Lock()
			defer stall.Unlock()
		}
	})
	(&testGateway{c: c}).describe(c.init(1), "a") // waits for a leader
	return c, stall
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
	c, stall := startWithLeaseFile(t)
	n := c.nodes[0]
	for i, ttl := range []time.Duration{10 * time.Second, 15 * time.Second, time.Minute} {
		stall.Lock() // as in a slow write
		time.AfterFunc(200*time.Millisecond, stall.Unlock)
		began := time.Now()
		mustRegister(t, n, acquireRequest(byte(i), ttl))
		until := n.leases.Read().Until
		if until.Before(began.Add(ttl)) && time.Since(began) < rollback.LeaseFileInterval {
			t.Errorf("a session with a TTL of %v is registered, but the file ends at %v", ttl, until)
		}
	}
}

func TestStalledLeaseFileBlocksNoSession(t *testing.T) {
	c, stall := startWithLeaseFile(t)
	n := c.nodes[0]
	stall.Lock()
	defer stall.Unlock()
	for session := range byte(3) {
		mustRegister(t, n, acquireRequest(session, time.Minute))
	}
}

// The file covers a session that holds nothing, so that its next acquire need not wait.
func TestLeaseFileCoversSessionWithoutHolds(t *testing.T) {
	c, _ := startWithLeaseFile(t)
	n := c.nodes[0]
	mustRegister(t, n, cancelRequest(1, time.Minute))
	end := time.Now().Add(time.Minute*51/50 + 6*rollback.LeaseFileInterval)
	c.eventually("the file to be extended", func() bool { return n.leases.Read().Until.After(end) })

	c.nodes[0] = nil
	if err := n.Kill(); err != nil || n.leases.Read().Until.After(time.Now()) {
		t.Errorf("after a stop without holds, the file ends at %v (error: %v)", n.leases.Read().Until, err)
	}
}

func TestLeaseFileCoversLockDelayAfterRestart(t *testing.T) {
	c, _ := startWithLeaseFile(t)
	q := acquireRequest(1, 10*time.Minute)
	q.GetAcquire().Options, _ = proto.Marshal(&lockv1.HoldOptions{LockDelayMs: 60_000})
	mustRegister(t, c.nodes[0], q)
	if err := c.nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	before := c.nodes[0].leases.Read().Until
	c.start(0)
	c.eventually("the file to be extended", func() bool { return c.nodes[0].leases.Read().Until.After(before) })
}
