//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// recoveryScenario has two shards that share no node with each other or with the meta shard.
type recoveryScenario struct {
	*World
	t    *testing.T
	a, b shard.ID
}

func newRecoveryScenario(t *testing.T) recoveryScenario {
	w := scenario(t, Config{
		Seed: 1, Nodes: 11, Replicas: 3, Shards: 7, Gateways: 1, Driver: true, SpanNames: 1, ReplaceAfter: 20 * second,
	})
	apart := func(a, b shard.ID) bool {
		return !slices.ContainsFunc(w.replicaNodes(a), func(n *node) bool {
			return slices.Contains(w.replicaNodes(b), n)
		})
	}
	for _, a := range w.lockShards() {
		for _, b := range w.lockShards() {
			if apart(a, b) && apart(0, a) && apart(0, b) {
				return recoveryScenario{w, t, a, b}
			}
		}
	}
	t.Fatalf("no two shards are apart in %v", w.maps.newest.Shards)
	return recoveryScenario{}
}

// startMerge starts to migrate the given names.
func (w recoveryScenario) startMerge(from, to shard.ID, names []shard.Selector) {
	w.propose(&placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: uint32(from), ToShard: uint32(to),
		Names: placement.EncodeSelectors(names),
		Actor: "test",
	}, nil)
}

// doom returns a majority of a shard's nodes, including the leader. If lag is set, it partitions the others from them.
func (w recoveryScenario) doom(id shard.ID, lag bool) []*node {
	nodes := w.replicaNodes(id)
	leader := slices.Index(nodes, w.leader(id))
	nodes = slices.Concat(nodes[leader:], nodes[:leader])
	victims, survivors := nodes[:len(nodes)/2+1], nodes[len(nodes)/2+1:]
	for _, a := range victims {
		for _, b := range survivors {
			if lag {
				w.CutLink(a.p.id, b.p.id)
				b.unrelayed = true
			}
		}
	}
	return victims
}

// recover destroys the nodes and waits until the admin has recovered all shards.
func (w recoveryScenario) recover(victims []*node) {
	w.t.Helper()
	w.faults.destroy(FaultQuorumLoss, &disaster{victims: victims})
	w.faults.awaitDisaster()
	if len(w.problems) > 0 {
		w.t.Fatal(w.problems[0])
	}
	w.Run(15 * second) // for the clients to resync
	if s := w.ownership.mismatch(w.maps.newest); s != "" {
		w.t.Fatal(s)
	}
}

// holdAll acquires four locks of a shard, with a lease that outlasts a recovery.
func (w recoveryScenario) holdAll(id shard.ID) (held []*Grant) {
	s := w.AddClient().Open(120 * second)
	for k := range 4 {
		held = append(held, w.Lock(s, exclusive(w.NameIn(id, k), 0), 5*second))
	}
	w.Run(second)
	return held
}

// kept reports whether both the client and the lock's owner still have the hold.
func (w recoveryScenario) kept(g *Grant) bool {
	return g.Protected() && w.currentState(w.shardOf(g.Req.Name)).CheckToken(g.Req.Name, shard.Token(g.Token))
}

// checkRegrant releases the holds, and checks that each lock is granted again with a greater token.
func (w recoveryScenario) checkRegrant(held []*Grant) {
	w.t.Helper()
	s := w.AddClient().Open(10 * second)
	for _, g := range held {
		g.Release()
		if next := w.Lock(s, exclusive(g.Req.Name, Wait), 10*second); next.Token <= g.Token {
			w.t.Errorf("%s: got token %d after %d; %v", g.Req.Name, next.Token, g.Token, w.problems)
		}
	}
}

// The survivor has a lease checkpoint, but not the entry that cleared it before the client's later renewals.
func TestRecoveryLosesClearedCheckpoint(t *testing.T) {
	w := newRecoveryScenario(t)
	g := w.holdAll(w.a)[0]
	nodes := w.replicaNodes(w.a)
	w.Transfer(w.a, nodes[(slices.Index(nodes, w.leader(w.a))+1)%len(nodes)].idx+1)
	m := w.currentState(w.a)
	v, _ := m.Lookup(g.s.id)
	if m.CheckpointOf(v.Registration) == 0 {
		t.Fatal("the transfer wrote no checkpoint")
	}
	// The checkpoint runs down while the client is silent.
	g.s.c.Pause()
	w.Run(90 * second)
	victims := w.doom(w.a, true)
	g.s.c.Resume()
	w.Run(3 * second)
	w.Cut(g.s.c.Host())
	w.recover(victims)
	w.Run(30 * second)
	if !w.kept(g) {
		t.Errorf("the shard has ended the hold; the client relies on it: %v", g.Protected())
	}
}

// TestRecoveryDuringMigration destroys the quorum of either or both shards after each step of a span. A hold must
// survive if a shard that keeps its quorum has it, or if no survivor lags.
func TestRecoveryDuringMigration(t *testing.T) {
	for _, lost := range []string{"source", "destination", "both"} {
		for _, lag := range []bool{false, true} {
			for steps := 1; steps <= 6; steps++ {
				t.Run(fmt.Sprintf("%s/lag=%v/steps=%d", lost, lag, steps), func(t *testing.T) {
					testRecoveryDuringMigration(newRecoveryScenario(t), lost, lag, steps)
				})
			}
		}
	}
}

func testRecoveryDuringMigration(w recoveryScenario, lost string, lag bool, steps int) {
	held := w.holdAll(w.a)
	var victims []*node
	var live []shard.ID
	for i, id := range []shard.ID{w.a, w.b} {
		if lost == []string{"destination", "source"}[i] {
			live = append(live, id)
		} else {
			victims = append(victims, w.doom(id, lag)...)
		}
	}
	w.startMerge(w.a, w.b, w.ownership.get(w.a).owns)
	before := w.ownership.changes
	if !w.Until(10*second, func() bool { return w.ownership.changes >= before+steps }) {
		w.t.Fatal("the migration did not get that far", w.problems)
	}
	w.recover(victims)
	for _, g := range held {
		// The source has every hold that the destination lacks, since all were granted before the survivors lagged.
		mustKeep := !lag || lost != "destination"
		if owner := w.shardOf(g.Req.Name); (mustKeep || slices.Contains(live, owner)) && !w.kept(g) {
			w.t.Errorf("the hold of %s in shard %d was lost", g.Req.Name, owner)
		}
	}
	w.checkRegrant(held)
}

// TestRecoveryAfterMissedMigrations recovers a shard from a survivor that still has the names and holds from before
// they migrated away, while they are migrating back.
func TestRecoveryAfterMissedMigrations(t *testing.T) {
	w := newRecoveryScenario(t)
	held, names := w.holdAll(w.a), w.ownership.get(w.a).owns
	victims := w.doom(w.a, true)
	w.startMerge(w.a, w.b, names)
	w.Run(10 * second)
	w.startMerge(w.b, w.a, names)
	purged := w.stats.Spans[shard.SpanPurged]
	if !w.Until(10*second, func() bool { return w.stats.Spans[shard.SpanPurged] > purged }) {
		t.Fatal("the names did not migrate back", w.problems)
	}
	w.recover(victims)
	for _, g := range held {
		if !w.kept(g) {
			t.Errorf("the hold of %s was lost", g.Req.Name)
		}
	}
	w.checkRegrant(held)
}

// TestRecoveryFromDeposedLeader recovers a shard from a leader whose last entries never committed. They and the first
// entries of its successor issue the same registration number, and the same token for one lock, to different sessions.
func TestRecoveryFromDeposedLeader(t *testing.T) {
	w := newRecoveryScenario(t)
	survivor := w.leader(w.a)
	victims := slices.DeleteFunc(w.replicaNodes(w.a), func(n *node) bool { return n == survivor })
	send := func(r *nodev1.Request) {
		r.Shard = uint32(w.a)
		in := survivor.inbox(w.a)
		in.Requests = append(in.Requests, worker.Request{Req: r})
	}
	header := func(id shard.SessionID) *nodev1.SessionHeader {
		return &nodev1.SessionHeader{SessionId: id[:], Client: "other", TtlMs: 600_000}
	}
	register := func(id shard.SessionID) { // a cancel registers its session without using a token
		send(&nodev1.Request{Op: &nodev1.Request_Cancel{
			Cancel: &nodev1.Cancel{Header: header(id), Id: &nodev1.AcquireId{Seq: 1}, Name: w.NameIn(w.a, 0)},
		}})
	}
	early, other := shard.NewSessionID(0, 1, 1), shard.NewSessionID(0, 1, 2)
	register(early)
	w.Run(second)
	survivor.unrelayed = true
	for _, n := range victims {
		w.CutLink(n.p.id, survivor.p.id)
	}
	register(other)
	send(&nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: header(early), Id: &nodev1.AcquireId{Seq: 2}, Name: w.NameIn(w.a, 0), Mode: lockv1.Mode_MODE_EXCLUSIVE,
	}}})
	w.Run(5 * second)

	s := w.AddClient().Open(120 * second)
	first := w.Lock(s, exclusive(w.NameIn(w.a, 0), 0), 10*second)
	if first.State != Held {
		t.Fatal("the new leader granted no lock", w.problems)
	}
	first.Release()
	w.Run(second)
	w.recover(victims)
	if _, ok := w.currentState(w.a).Lookup(other); !ok {
		t.Fatal("the survivor's last entries were not applied")
	}
	h := w.currentState(w.a).Describe(w.NameIn(w.a, 0)).Holders
	if len(h) != 1 || uint64(h[0].Token) <= first.Token {
		t.Errorf("the lost replicas issued token %d, and the holders are %+v", first.Token, h)
	}

	name := w.NameIn(w.a, 1)
	g := w.Lock(s, exclusive(name, Wait), 10*second)
	if h := w.currentState(w.a).Describe(name).Holders; g.State != Held || len(h) != 1 || h[0].Client != s.Name {
		t.Errorf("the acquire of %s is in state %d, and the holders are %+v; %v", s.Name, g.State, h, w.problems)
	}
}

// revive ends the hold of a lock of shard a, grants the lock to another client, and recovers the shard from a survivor
// that has missed both. It returns the token of the other client.
func (w recoveryScenario) revive(name string) uint64 {
	w.t.Helper()
	admin := openScript(w.t, w.AddClient(), 10*second)
	victims := w.doom(w.a, true)
	invoke[lockv1.ForceReleaseResponse](admin, &lockv1.ForceReleaseRequest{Name: name, Reason: "test"})
	next := admin.lock(name)
	admin.release(next)
	w.recover(victims)
	if h := w.currentState(w.a).Describe(name).Holders; len(h) != 1 || uint64(h[0].Token) >= next.Token {
		w.t.Fatalf("the recovery did not revive the hold: %+v", h)
	}
	return next.Token
}

// A client misses its grant, and repeats the acquire after a recovery has revived the hold. Its token must exceed that
// of the holder in between (P2).
func TestRevivedHoldIsNotGranted(t *testing.T) {
	w := newRecoveryScenario(t)
	c, name := w.AddClient(), w.NameIn(w.a, 0)
	first := w.Lock(w.AddClient().Open(10*second), exclusive(name, 0), 5*second)
	g := w.Lock(c.Open(300*second), exclusive(name, Wait), second)
	heal := w.CutLink(c.Host(), w.Gateway(1))
	first.Release()
	w.Run(second)
	w.KillGateway(1) // with the response that it could not deliver
	w.StartGateway(1)
	between := w.revive(name)
	heal()
	if !w.Until(120*second, g.Protected) || g.Token <= between {
		t.Errorf("clients saw the tokens %d, %d and %d; %v", first.Token, between, g.Token, w.problems)
	}
}

// A caller without an SDK is told to give up the acquire of a revived hold, and its cancel frees the lock.
func TestRevivedHoldCanBeCancelled(t *testing.T) {
	w := newRecoveryScenario(t)
	s, name := openScript(t, w.AddClient(), 300*second), w.NameIn(w.a, 0)
	q := &lockv1.AcquireRequest{SessionId: s.token, Name: name, RequestId: fmt.Sprintf("%032x", 1)}
	invoke[lockv1.AcquireResponse](s, q)
	between := w.revive(name)
	if r := invoke[lockv1.AcquireResponse](s, q); reason.Of(s.failure) != reason.HoldEnded {
		t.Fatalf("got %v, %v after token %d", r, s.failure, between)
	}
	invoke[lockv1.CancelResponse](s, &lockv1.CancelRequest{SessionId: s.token, Name: name, RequestId: q.RequestId})
	if h := s.lock(name); h.Token <= between {
		t.Errorf("got token %d after %d", h.Token, between)
	}
}

// TestMetaRecoveryForgetsNoMigration starts a migration that only the doomed replicas of the meta shard have in their
// maps.
func TestMetaRecoveryForgetsNoMigration(t *testing.T) {
	w := newRecoveryScenario(t)
	held := w.holdAll(w.a)
	victims := w.doom(0, true)
	w.maps.fetchesStopped = true
	w.startMerge(w.a, w.b, w.ownership.get(w.a).owns)
	w.Run(3 * second)
	w.maps.fetchesStopped = false
	w.recover(victims)
	if w.stats.Paths[pathStaleMap] != 1 {
		t.Error("the recovered map is not an old one")
	}
	w.checkRegrant(held)
}
