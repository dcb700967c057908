//go:build system

package conformance

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// hedgeDelay is hedge_delay of docs/reference/client-protocol.md.
const hedgeDelay = 3 * time.Second

// TestDeadShard requires that the calls for a shard without a quorum displace neither other calls nor renewals, and
// hide no orphan in another shard.
func TestDeadShard(t *testing.T) {
	install(t)
	t.Run("renewals", renewalsBesideDeadShard)
	t.Run("orphans", orphansBesideDeadShard)
	t.Run("calls", func(t *testing.T) { runUnderLoad(t, callsBesideDeadShard) })
}

// partialOutage is a cluster in which killing two nodes takes the quorum of one shard, and leaves that of another.
type partialOutage struct {
	*world
	victims    []*cluster.Server
	gateways   []*cluster.Server // three that survive
	dead, live uint32
	allLive    []uint32 // all shards that keep their quorum; live is the highest
	shards     int
}

// preparePartialOutage needs four nodes. The first and last share a zone, so each shard has a replica on only one.
func preparePartialOutage(t *testing.T, w *world) *partialOutage {
	o := &partialOutage{world: w}
	survivor, victim, leader := o.Servers[0], o.Servers[3], o.Servers[2]
	onVictim := func(shard uint32) bool { return len(o.withReplica(shard, []*cluster.Server{victim})) > 0 }
	if onVictim(0) {
		survivor, victim = victim, survivor
	}
	o.GRPC, o.HTTP, o.locks = leader.GRPC, leader.HTTP, lockv1.NewLockServiceClient(o.Dial(leader.GRPC))
	o.victims = []*cluster.Server{o.Servers[1], victim}
	o.gateways = []*cluster.Server{survivor, leader, o.StartGateway("gateway", cluster.FreeAddr(t))}
	for shard := range o.names("", 1) {
		o.shards++
		if onVictim(shard) {
			o.dead = max(o.dead, shard)
		} else {
			o.live, o.allLive = max(o.live, shard), append(o.allLive, shard)
		}
	}
	if o.dead == 0 || o.live == 0 {
		t.Fatal("all shards have the same nodes")
	}
	return o
}

// namesIn returns n names of a shard.
func (o *partialOutage) namesIn(shard uint32, prefix string, n int) []string {
	return o.names(prefix, n*o.shards)[shard]
}

// begin kills the victims. Both leaders survive, so the live shard has no election, and the dead one is at first
// silent.
func (o *partialOutage) begin() {
	leader := o.gateways[1]
	for _, shard := range []uint32{o.live, o.dead} {
		cluster.Eventually(o.T, stepTimeout, "a leader transfer", func() error {
			if o.Leaders()[shard] == leader {
				return nil
			}
			_, err := o.Placement().TransferLeader(o.T.Context(),
				&placementv1.TransferLeaderRequest{Shard: shard, ToNode: o.NodeID(leader)})
			return err
		})
	}
	o.Kill(o.victims...)
}

// callsBesideDeadShard sends the dead shard a burst of releases and acquires, and then a steady stream of acquires.
func callsBesideDeadShard(t *testing.T, l language) {
	const (
		burst, streamed = 2000, 500
		interval        = 20 * time.Millisecond
	)
	o := preparePartialOutage(t, startTenants(t, 4, 1))
	live, dead := o.namesIn(o.live, "live/", 2), o.namesIn(o.dead, "dead/", 2*burst+streamed)
	p, leadership := o.startLeader(l.withFewDescriptors(), live[0], l.addresses(o.gateways...))
	held := p.startAll(dead[:burst], command{TimeoutMS: noLimitMS})
	// A burst also delays later calls while its shard is alive, by a time that depends on the machine.
	usual := p.slowestCall(t, live[1], time.Second)
	for _, a := range held {
		a.granted(t)
	}

	o.begin()
	for _, a := range held {
		a.startRelease()
	}
	waiting := p.startAll(dead[burst:2*burst], command{TimeoutMS: noLimitMS})
	afterBurst := p.slowestCall(t, live[1], 2*time.Second)
	var (
		streaming sync.WaitGroup
		stream    []*acquire
	)
	streaming.Go(func() {
		for _, name := range dead[2*burst:] {
			stream = append(stream, p.start(command{Name: name, TimeoutMS: int64(acquireLimit), Signal: true}))
			time.Sleep(interval)
		}
	})
	duringStream := p.slowestCall(t, live[1], streamed*interval)
	streaming.Wait()
	t.Logf("figure: %s: a call took up to %v behind a burst for a live shard, %v behind one for a dead shard, and %v "+
		"during the stream", l.name, usual, afterBurst, duringStream)
	// The allowance is bounded, or a slower SDK would get a looser limit.
	if delay := max(afterBurst-min(usual, hedgeDelay), duringStream); delay > hedgeDelay {
		t.Errorf("the dead shard delayed a call by %v, want at most %v", delay, hedgeDelay)
	}
	awaitEnds(t, stream) // a grant would block this

	o.Restart(o.victims...)
	releaseWhenGranted(t, waiting)
	if granted := awaitEnds(t, waiting); granted < burst {
		t.Errorf("only %d of %d acquires were granted after the outage", granted, burst)
	}
	leadership.requireKept(t)
	o.WaitHolds(t, 1)
	p.stop()
}

// slowestCall acquires and releases a lock for some time, and returns the longest that one of those calls took.
func (p *process) slowestCall(t *testing.T, name string, length time.Duration) (slowest time.Duration) {
	t.Helper()
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		start := time.Now()
		a := p.start(command{Name: name, Signal: true}).granted(t)
		granted := time.Now()
		a.unlock(t)
		slowest = max(slowest, granted.Sub(start), time.Since(granted))
	}
	return slowest.Round(time.Millisecond)
}

// orphansBesideDeadShard checks P6 for clients that have an unanswered acquire in the dead shard. Each client gets an
// orphan with a higher seq in the live shard, where the renewals of another hold keep the orphan from expiring.
func orphansBesideDeadShard(t *testing.T) {
	w := &world{Cluster: cluster.New(t)} // without TLS, which a spy does not support
	w.start(cluster.NodeSpecs(4), "--shards", "8")
	o := preparePartialOutage(t, w)
	otherLive := slices.Min(o.allLive)
	if otherLive == o.live {
		t.Fatal("only one shard would keep its quorum")
	}
	dead, names := o.namesIn(o.dead, "dead/", 1)[0], map[string]map[uint32][]string{}
	for _, l := range languages {
		names[l.name] = o.names(l.name+"/", 2*o.shards)
	}
	o.begin()
	runEach(t, languages, func(t *testing.T, l language) {
		kept, orphan, finished := names[l.name][o.live][0], names[l.name][o.live][1], names[l.name][otherLive][0]
		spy := startSpy(t, l, o.gateways[0])
		p := startProcess(t, l, l.name, linkTTL, &history.Log{}, []string{spy.endpoint})
		p.start(command{Name: kept, Signal: true}).granted(t)
		p.start(command{Name: dead, TimeoutMS: noLimitMS, Signal: true})
		time.Sleep(linkTTL) // the acquire takes new seqs while all its attempts have been rejected (H8)

		p.lock(t, finished).unlock(t) // in another shard, as if the name had migrated afterwards
		q := spy.seen().acquire
		if q.FirstIncompleteSeq >= q.Seq {
			t.Fatalf("all acquires below seq %d are complete, want one that is unanswered", q.Seq)
		}
		copyAcquire(t, o.Cluster, q, orphan)
		locks := &subject{w: o.world, log: &history.Log{}}
		locks.await(t, orphan, 0, 0)
		locks.await(t, kept, 1, 0) // otherwise the orphan has only expired with its registration
	})
}

// A stuckWaiter is a client that holds a lock in the live shard, and waits for one in the dead shard.
type stuckWaiter struct {
	*crowd
	link          *proxy
	client, grant uint64
	wait          *call
	queued        bool          // it began to wait before the outage
	silenceAt     time.Duration // when its gateway falls silent, from the start of the outage
}

// renewalsBesideDeadShard silences the gateway of clients whose hedges for the dead shard are already in flight at the
// other two. The silence begins at several phases of those hedges.
func renewalsBesideDeadShard(t *testing.T) {
	const clientsPerSDK = 8
	machine.Watch(t)
	o := preparePartialOutage(t, startTenants(t, 4, 1))
	contested := o.namesIn(o.dead, "dead/", 1)[0]
	live := o.namesIn(o.live, "live/", clientsPerSDK*len(languages))
	o.startLeader(golang, contested, golang.addresses(o.gateways...))
	var waiters []*stuckWaiter
	for _, l := range languages {
		c, gateways := o.startCrowd(l), l.addresses(o.gateways...)
		for i := range clientsPerSDK {
			s := &stuckWaiter{
				crowd: c, link: startProxy(t, gateways), queued: i%2 == 0,
				silenceAt: 3*time.Second + time.Duration(i/2)*2500*time.Millisecond,
			}
			s.link.set(condition{down: true}, gateways[1:]...)
			s.client = c.open(0, s.link.endpoints)
			s.grant = c.mustSucceed(c.startLock(s.client, live[len(waiters)]))
			s.link.set(condition{}, gateways...)
			if s.queued {
				s.wait = c.startLock(s.client, contested)
			}
			waiters = append(waiters, s)
		}
	}
	(&subject{w: o.world, log: o.log}).await(t, contested, 1, len(waiters)/2)

	o.begin()
	var running sync.WaitGroup
	for _, s := range waiters {
		if !s.queued {
			s.wait = s.startLock(s.client, contested)
		}
		running.Go(func() { s.outlastSilence(o.gateways[0]) })
	}
	running.Wait()
}

func (s *stuckWaiter) outlastSilence(gateway *cluster.Server) {
	desc := fmt.Sprintf("%s (queued before the outage: %t; silence after %v)", s.Name, s.queued, s.silenceAt)
	time.Sleep(s.silenceAt)
	s.link.set(condition{frozen: true}, s.sdk.addresses(gateway)...)
	if isClosed(s.wait.done, linkTTL*12/10) {
		s.t.Errorf("%s: the wait returned %q: %s", desc, s.wait.result.Outcome, s.wait.result.Message)
	}
	if r := s.awaitReply(s.send(request{Op: opCheck, On: s.grant})); r.Outcome == errLost {
		machine.LostLeasef(s.t, "%s lost its lock: %s", desc, r.Message)
	} else if r.Outcome != succeeded {
		s.t.Errorf("%s: the check of its lock ended with %q: %s", desc, r.Outcome, r.Message)
	}
}
