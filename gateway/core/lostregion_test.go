package core

import (
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// TestRerouteFromUnreachableShard checks that an acquire that is blocked on a lost region is granted once
// the map assigns its name to another shard, even if the gateway's next map no longer has the lost shard.
func TestRerouteFromUnreachableShard(t *testing.T) {
	t.Run("assigned", func(t *testing.T) {
		checkReroute(t, func(m *placementv1.Map) { m.Shards[1].Assignment = &placementv1.Assignment{Id: 1, Peer: 3} })
	})
	t.Run("migrated", func(t *testing.T) {
		checkReroute(t, func(m *placementv1.Map) { m.Shards[1].Owns = nil })
	})
	t.Run("removed", func(t *testing.T) {
		checkReroute(t, func(m *placementv1.Map) { m.Shards = append(m.Shards[:1], m.Shards[2:]...) })
	})
}

func checkReroute(t *testing.T, loseShard func(*placementv1.Map)) {
	w := newSim(4, 3, 3)
	for i := range 3 { // each shard has its own node
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: uint64(i + 1), Node: uint64(i + 1)}}
	}
	w.m.Shards[1].Owns = []*placementv1.Selector{{HashLast: 1 << 62}}
	w.boot()
	name, other := "", ""
	for _, n := range []string{"a", "b", "c", "d", "e", "f", "g"} {
		switch hashShard(w, n) {
		case 0:
			name = n
		case 1:
			other = n
		}
	}
	a := w.open(1)
	a.hold(t, other)
	w.down(w.nodes[0]) // the region is lost
	lost := a.acquire(name, 60_000)
	beat := func(d time.Duration) {
		for end := w.now + d; w.now < end; {
			a.start(a.byTag())
			w.run(3 * time.Second)
		}
	}
	beat(6 * time.Second)
	loseShard(w.nextMap())
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: movedRouter{hashRouter(3), map[string]uint32{name: 3}}})
	beat(5 * time.Second)
	if a.tokens[lost] == 0 {
		t.Errorf("the acquire still waits for the lost shard: %+v", w.core.Stats())
	}
}

// TestKeepAliveWithPartitionedRegion checks that KeepAlive succeeds promptly for a session with a local hold and a
// hold that was acquired in, or migrated to, a partitioned region.
func TestKeepAliveWithPartitionedRegion(t *testing.T) {
	for _, moved := range []bool{false, true} {
		w := newSim(4, 3, 3)
		w.setRegions("eu", "eu", "eu", "us")
		for i := range 3 {
			w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: uint64(i + 1), Node: uint64(i + 1)}}
		}
		mv := w.enableMigrations()
		mv.ttl = 10 * time.Second
		w.boot()
		s := w.openSession(t, 1)
		local, other := nameIn(w, 1), nameIn(w, 3)
		if moved {
			other = nameIn(w, 2)
		}
		for i, n := range []string{local, other} {
			if a := w.call(t, unaryID(10+i),
				&lockv1.AcquireRequest{SessionId: s, Name: n, RequestId: hexID(uint64(i))}); a.Failure != nil {
				t.Fatal(a.Failure)
			}
		}
		if moved {
			mv.freeze([]string{other}, w.shards[2])
			mv.finish()
			mv.publish()
			w.run(300 * time.Millisecond)
		}
		w.call(t, 20, &lockv1.KeepAliveRequest{SessionId: s})
		w.down(w.nodes[2])
		for i := range unaryID(3) {
			start, call := w.now, 30+i
			w.begin(call, Call{Request: &lockv1.KeepAliveRequest{SessionId: s}})
			for len(w.results[call]) == 0 && w.now < start+20*time.Second {
				if !w.deliverOne() {
					w.advance(w.now + 5*time.Millisecond)
				}
			}
			a := w.results[call][0]
			if a.Failure != nil || w.now-start > time.Second {
				t.Errorf("moved %v: after %v: %v", moved, w.now-start, a.Failure)
			}
			w.run(2 * time.Second)
		}
	}
}

// lostRegion returns a cluster in which half of the nodes are in an unreachable remote region.
func lostRegion(shards, nodes int) *sim {
	w := newSim(4, shards, nodes)
	var regions []string
	for i := range shards {
		node := uint64(i%nodes + 1)
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: uint64(i + 1), Node: node}}
		regions = append(regions, []string{"eu", "us"}[(i%nodes)*2/nodes])
	}
	w.setRegions("eu", regions...)
	w.boot()
	for _, n := range w.nodes[nodes/2:] {
		w.down(n)
	}
	return w
}

// TestCloseWithoutARegion checks that a close that searches times out on an unreachable region without polling it, and
// releases the local holds.
func TestCloseWithoutARegion(t *testing.T) {
	w := lostRegion(4, 4)
	a := w.open(1)
	a.hold(t, nameIn(w, 1))
	call := a.start(&lockv1.CloseSessionRequest{})
	w.run(time.Second)
	if s := w.core.Stats(); s.Timers != s.Streams+2 { // with the health check
		t.Errorf("got %+v, want no timer of the close but its timeout", s)
	}
	if f := a.await(t, call).GetFailure(); reason.Of(f) != reason.NoLeader || f.Detail.Shard != 3 {
		t.Errorf("got %v, want NO_LEADER for shard 3", f)
	}
	w.checkEmpty(t)
}

// TestCloseWithRemovedShard removes a lost shard in which the session is registered, before or during the close.
func TestCloseWithRemovedShard(t *testing.T) {
	for i := range 8 {
		c := struct{ search, during, destination bool }{i&1 != 0, i&2 != 0, i&4 != 0}
		w, mv := newCluster(2)
		a := w.open(1)
		a.hold(t, nameIn(w, 1))
		a.hold(t, nameIn(w, 2))
		if c.destination {
			mv.move(nameIn(w, 1), 2)
		}
		w.down(w.nodes[1])
		request := a.closeByTag()
		if c.search {
			request.Tags = nil
		}
		if !c.during {
			w.removeLastShard()
		}
		call := a.start(request)
		if c.during {
			w.run(time.Second)
			w.removeLastShard()
		}
		r := a.await(t, call)
		if c.during && codes.Code(r.GetFailure().GetCode()) == codes.Unavailable {
			r = a.do(t, request) // its request to the removed shard has timed out
		}
		if r.GetClose() == nil || w.shards[0].lookup(a.session()) != nil {
			t.Errorf("%+v: got %v, want the session closed", c, r)
		}
		a.disconnect()
		w.checkNoLeaks(t)
	}
}

// TestListWithoutARegion checks that an unreachable region affects only listings whose prefix it may own.
func TestListWithoutARegion(t *testing.T) {
	w := newSim(4, 2, 2)
	for i := range 2 {
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: uint64(i + 1), Node: uint64(i + 1)}}
	}
	mv := w.enableMigrations()
	near, far := nameIn(w, 1), nameIn(w, 2)
	mv.owned = []string{near, far}
	for i, s := range w.shards {
		w.m.Shards[i+1].Owns = mv.owns(s)
	}
	w.boot()
	w.open(1).hold(t, near)
	w.down(w.nodes[1])
	if r, _ := w.call(t, 10, &lockv1.ListRequest{Prefix: near}).Response.(*lockv1.ListResponse); len(r.GetLocks()) !=
		1 {
		t.Errorf("listed: %v", r)
	}
	w.begin(11, Call{Request: &lockv1.ListRequest{}, Deadline: w.now + time.Second})
	w.run(2 * time.Second)
	r, _ := w.results[11][0].Response.(*lockv1.ListResponse)
	if len(r.GetLocks()) != 1 || !slices.Equal(r.UnreachableShards, []uint32{2}) {
		t.Errorf("full listing: got %v, want one lock and shard 2 unreachable", w.results[11])
	}
}
