package core

import (
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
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
			a.send(a.renewOp())
			w.run(3 * time.Second)
			a.poll()
		}
	}
	beat(15 * time.Second)
	w.m = proto.CloneOf(w.m)
	w.m.Generation++
	loseShard(w.m)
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
			if a := w.call(t, CallID(10+i),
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
		for i := range CallID(3) {
			start, call := w.now, 30+i
			w.step(Input{Kind: CallStarted, Call: call, Request: &lockv1.KeepAliveRequest{SessionId: s}})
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

// hold acquires a free lock and waits for the grant.
func (a *client) hold(t *testing.T, name string) {
	t.Helper()
	seq := a.acquire(name, 0)
	a.w.run(time.Second)
	if a.poll(); a.tokens[seq] == 0 {
		t.Fatalf("%s is not granted", name)
	}
}

// resume closes a client's stream and resumes its session on a new one.
func (w *sim) resume(id StreamID, a *client) *client {
	w.step(Input{Kind: StreamClosed, Stream: a.id})
	b := &client{
		w: w, id: id, names: a.names, tokens: a.tokens, pending: map[uint64]bool{}, finals: map[uint64]int{},
		renew: a.renew, seq: a.seq,
	}
	w.step(Input{Kind: StreamOpened, Stream: id})
	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken,
		StreamGen: 2}}}, b.renewOp())
	return b
}

// TestCloseWithoutARegion checks that closing a resumed session times out on an unreachable region without
// polling it, and releases the local holds.
func TestCloseWithoutARegion(t *testing.T) {
	w := lostRegion(4, 4)
	a := w.open(1)
	a.hold(t, nameIn(w, 1))
	a = w.resume(2, a)
	w.run(3 * time.Second)
	a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
	start, steps := w.now, 0
	for !w.streamEnded[a.id] && w.now < start+2*closeTimeout {
		w.run(time.Second)
		if at, ok := w.core.Next(); ok && at < w.now+time.Second {
			steps++
		}
	}
	if took := w.now - start; took > closeTimeout+time.Second || steps > 5 {
		t.Errorf("close took %v, with timers due in %d of those seconds", took, steps)
	}
	w.open(3).hold(t, nameIn(w, 1)) // the close released it
}

// TestCloseWithRemovedShard removes a lost shard in which the session is registered, before or during the close.
func TestCloseWithRemovedShard(t *testing.T) {
	for i := range 8 {
		c := struct{ resumed, during, destination bool }{i&1 != 0, i&2 != 0, i&4 != 0}
		w := newSim(4, 2, 2)
		for i := range 2 {
			w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: uint64(i + 1), Node: uint64(i + 1)}}
		}
		mv := w.enableMigrations()
		w.boot()
		a := w.open(1)
		a.hold(t, nameIn(w, 1))
		a.hold(t, nameIn(w, 2))
		if c.destination {
			mv.freeze([]string{nameIn(w, 1)}, w.shards[1])
			mv.finish()
		}
		w.down(w.nodes[1])
		if c.resumed {
			a = w.resume(2, a)
		}
		steps := []func(){
			func() {
				m := proto.CloneOf(w.m)
				m.Generation, m.Shards, m.NextShardId = m.Generation+1, m.Shards[:2], 3
				w.step(Input{Kind: MapUpdate, Map: m, Router: hashRouter(1)})
			},
			func() { a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}}) },
		}
		if c.during {
			slices.Reverse(steps)
		}
		for _, step := range steps {
			step()
			w.run(time.Second)
		}
		if !w.streamEnded[a.id] {
			t.Errorf("%+v: the close still waits", c)
		}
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
	w.step(Input{Kind: CallStarted, Call: 11, Request: &lockv1.ListRequest{}, Deadline: w.now + time.Second})
	w.run(2 * time.Second)
	r, _ := w.results[11][0].Response.(*lockv1.ListResponse)
	if len(r.GetLocks()) != 1 || !slices.Equal(r.UnreachableShards, []uint32{2}) {
		t.Errorf("full listing: got %v, want one lock and shard 2 unreachable", w.results[11])
	}
}
