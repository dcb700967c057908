package quota

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// countingNode reports a fixed number of holds for every account.
type countingNode struct {
	grpc.ClientConnInterface
	mu     sync.Mutex
	holds  uint64
	frozen bool
}

func (n *countingNode) set(holds uint64, frozen bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.holds, n.frozen = holds, frozen
}

func (n *countingNode) Invoke(ctx context.Context, _ string, req, resp any, _ ...grpc.CallOption) error {
	n.mu.Lock()
	holds, frozen := n.holds, n.frozen
	n.mu.Unlock()
	if frozen {
		<-ctx.Done()
		return ctx.Err()
	}
	r := resp.(*nodev1.SyncUsageResponse)
	for range req.(*nodev1.SyncUsageRequest).Accounts {
		r.Accounts = append(r.Accounts, &nodev1.AccountTotal{Holds: holds})
	}
	return nil
}

// runWithNodes runs an Enforcer that allows one hold under z/, with one shard on three nodes. The first node has
// reported that hold.
func runWithNodes(t *testing.T) (*Enforcer, *[3]countingNode) {
	nodes := &[3]countingNode{{holds: 1}}
	s := &placementv1.Shard{Id: 1, Owns: []*placementv1.Selector{{}}}
	m := &placementv1.Map{Shards: []*placementv1.Shard{s}, Settings: &placementv1.Settings{
		Quotas: &placementv1.Quotas{Quotas: []*placementv1.Quota{
			{Scope: quota.Prefix, Pattern: "z/", Holds: new(uint32(1))},
		}},
	}}
	for id := uint64(1); id <= 3; id++ {
		m.Nodes = append(m.Nodes, &placementv1.Node{Id: id, Address: fmt.Sprint("n", id)})
		s.Replicas = append(s.Replicas, &placementv1.Replica{Id: id, Node: id})
	}
	e := newEnforcer(new(placementv1.Quota))
	e.cfg.Conn = func(n *placementv1.Node) grpc.ClientConnInterface { return &nodes[n.Id-1] }
	e.SetMap(m)
	go e.Run(t.Context())
	advance(time.Second)
	return e, nodes
}

func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func admitsHold(e *Enforcer) bool {
	f, end := begin(e, "session", &lockv1.AcquireRequest{Name: "z/2"})
	end(new(lockv1.AcquireResponse))
	return f == nil
}

func TestHoldsOfAFrozenLeaderStillCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, nodes := runWithNodes(t)
		nodes[0].set(1, true)
		for i := range 100 {
			if i == 30 { // the election has ended
				nodes[1].set(1, false)
			}
			if admitsHold(e) {
				t.Fatalf("a second hold was admitted %d ms after the leader froze", 100*i)
			}
			advance(100 * time.Millisecond)
		}
		nodes[1].set(0, false)
		advance(2 * time.Second)
		if !admitsHold(e) {
			t.Error("an ended hold still counts, long after the leader froze")
		}
	})
}

func TestHoldsStillCountDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, nodes := runWithNodes(t)
		freeze := func(frozen bool) { // no node leads the shard
			nodes[0].set(0, frozen)
			nodes[1].set(0, frozen)
		}
		rejectsFor := func(when string, d time.Duration) {
			t.Helper()
			for range d / time.Second {
				advance(time.Second)
				if admitsHold(e) {
					t.Fatalf("a second hold was admitted %s", when)
				}
			}
		}
		freeze(true)
		rejectsFor("without a quorum", 30*time.Second)
		freeze(false)
		rejectsFor("during the election", 3*time.Second)
		freeze(true)
		advance(time.Minute)
		if !admitsHold(e) {
			t.Error("a shard that stays without a quorum blocks the prefix")
		}
	})
}

func TestReleaseFreesQuotaWhileANodeIsFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, nodes := runWithNodes(t)
		nodes[2].set(0, true)
		advance(time.Second)
		nodes[0].set(0, false)
		_, end := begin(e, "session", &lockv1.ReleaseRequest{Name: "z/1"})
		end(new(lockv1.ReleaseResponse))
		advance(2 * time.Second)
		if !admitsHold(e) {
			t.Error("the released hold still counts")
		}
	})
}

func TestUsageOmitsUnknownCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, nodes := runWithNodes(t)
		expect := func(when string, known bool) {
			t.Helper()
			r, err := e.Usage(t.Context(), &placementv1.GetUsageRequest{Scope: quota.Prefix, Subject: "z/"})
			if err != nil || (r.Usage[0].Holds != nil) != known || known && r.Usage[0].GetHolds() != 1 {
				t.Errorf("%s: got %v, %v", when, r, err)
			}
		}
		expect("with all nodes", true)
		nodes[0].set(1, true)
		expect("during the election", false)
		nodes[1].set(1, false)
		advance(time.Minute)
		expect("after the election", true)
		nodes[1].set(1, true)
		advance(10 * time.Second)
		expect("without a quorum", false)
		advance(2 * time.Minute)
		expect("long without a quorum", false)
	})
}
