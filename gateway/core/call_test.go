package core

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// call runs a unary call to completion.
func (w *sim) call(t *testing.T, id unaryID, req proto.Message) Reply {
	t.Helper()
	w.begin(id, Call{Request: req})
	for range 100 {
		if len(w.results[id]) > 0 {
			break
		}
		w.settleFor(200 * time.Millisecond)
	}
	if n := len(w.results[id]); n != 1 {
		t.Fatalf("call %d (%T): got %d responses, want 1", id, req, n)
	}
	return w.results[id][0]
}

func (w *sim) openSession(t *testing.T, id unaryID) string {
	t.Helper()
	a := w.call(t, id, &lockv1.OpenSessionRequest{Client: fmt.Sprint("worker-", id)})
	return a.Response.(*lockv1.OpenSessionResponse).SessionId
}

func hexID(n uint64) string { return fmt.Sprintf("%032x", n+1) }

// idUnless returns a request ID, or none if the gateway is to generate it.
func idUnless(generated bool, n uint64) string {
	if generated {
		return ""
	}
	return hexID(n)
}

func hashShard(w *sim, name string) int {
	id, _ := hashRouter(len(w.shards)).Route(name)
	return int(id) - 1
}

func (w *sim) checkEmpty(t *testing.T) {
	t.Helper()
	for _, s := range w.shards {
		for n, l := range s.locks {
			if l.holder != nil || len(l.queue) > 0 {
				t.Errorf("shard %d: %s has holder %+v and %d waiters, want none", s.id, n, l.holder, len(l.queue))
			}
		}
	}
}

func (w *sim) checkNoLeaks(t *testing.T) {
	t.Helper()
	st := w.core.Stats()
	st.Timers, st.Nodes = 0, 0
	if st != (Stats{}) {
		t.Errorf("tables are not empty at the end: %+v", st)
	}
	for _, p := range w.core.pools.all() {
		if p.Used() != 0 {
			t.Errorf("leak: %d units of %s", p.Used(), p.limit)
		}
	}
	for c := range w.incomplete {
		t.Errorf("%T %v has no final reply", c.Request, c.Request)
	}
	if c := w.core; len(c.streams)+len(c.blocking)+len(c.revoking) != 0 {
		t.Errorf("leak: %d streams, %d blocking calls, %d revocations",
			len(c.streams), len(c.blocking), len(c.revoking))
	}
	if s := &w.core.sessions; len(s.acquires)+len(s.keepAlives)+len(s.batches) != 0 {
		t.Errorf("leak: %d acquires, %d KeepAlives, %d batches", len(s.acquires), len(s.keepAlives), len(s.batches))
	}
	uses := &w.core.uses
	if uses.byAccount.Used() != int64(len(uses.byID)) {
		t.Errorf("leak: %d sessions are in use, %d charged", len(uses.byID), uses.byAccount.Used())
	}
	for id, u := range uses.byID {
		if !u.timer.Active() || u.timer.Deadline() > u.until || u.until > w.now+maxSessionUse {
			t.Errorf("leak: the use of session %x does not end in time", id)
		}
	}
	for _, n := range w.core.routes.Nodes {
		node := reflect.ValueOf(n).Elem() // route does not export its queues
		queue, abandoned := node.FieldByName("queue").Elem(), node.FieldByName("abandoned").Len()
		waiting, room := queue.FieldByName("waiting").Int(), queue.FieldByName("inFlight").Int()
		if waiting != 0 || room != int64(abandoned) {
			t.Errorf("leak: node %d has %d waiters, and %d in flight for %d abandoned", n.ID, waiting, room, abandoned)
		}
	}
}

// timers returns the number of active timers, apart from those that end the uses of sessions.
func (w *sim) timers() int { return w.core.Stats().Timers - len(w.core.uses.byID) }

func TestUnaryCalls(t *testing.T) {
	w := newSim(2, 4, 3)
	w.boot()
	s1, s2 := w.openSession(t, 1), w.openSession(t, 2)
	ka := w.call(t, 3, &lockv1.KeepAliveRequest{SessionId: s1}).Response.(*lockv1.KeepAliveResponse)
	if len(ka.Holds)+len(ka.UnreachableShards) != 0 || ka.LeaseForMs != 10000 {
		t.Errorf("a fresh session: %v", ka)
	}
	g := w.call(t, 4,
		&lockv1.AcquireRequest{SessionId: s1, Name: "x", RequestId: hexID(4)}).Response.(*lockv1.AcquireResponse)
	if !g.Granted || g.Token == 0 || g.LeaseForMs == 0 || !g.Fenced {
		t.Fatalf("acquire: %v", g)
	}
	again := w.call(t, 5,
		&lockv1.AcquireRequest{SessionId: s1, Name: "x", RequestId: hexID(4)}).Response.(*lockv1.AcquireResponse)
	if again.Token != g.Token {
		t.Errorf("the same request id gave token %d, then %d", g.Token, again.Token)
	}
	if b := w.call(t, 6, &lockv1.AcquireRequest{SessionId: s2, Name: "x",
		RequestId: hexID(6)}).Response.(*lockv1.AcquireResponse); b.Granted {
		t.Error("two holders")
	}
	ka = w.call(t, 7, &lockv1.KeepAliveRequest{SessionId: s1}).Response.(*lockv1.KeepAliveResponse)
	if len(ka.Holds) != 1 || ka.Holds[0].Tag != g.Tag || ka.LeaseForMs < 9000 {
		t.Errorf("keep-alive of a holder: %v", ka)
	}
	if d := w.call(t, 8, &lockv1.DescribeRequest{Name: "x"}).Response.(*lockv1.DescribeResponse); len(d.Holders) != 1 ||
		d.Holders[0].Token != g.Token {
		t.Errorf("describe: %v", d)
	}
	a := w.call(t, 9, &lockv1.ReleaseRequest{Name: "x", Token: g.Token + 1})
	if a.Failure == nil || reason.Of(a.Failure) != reason.TokenNotCurrent {
		t.Errorf("release with a wrong token: %v", a)
	}
	for i := range unaryID(2) { // a release with a request ID is idempotent
		if a := w.call(t, 10+i, &lockv1.ReleaseRequest{Name: "x", Token: g.Token, SessionId: s1,
			RequestId: hexID(4)}); a.Failure != nil {
			t.Errorf("release %d: %v", i, a.Failure)
		}
	}
	for i := range unaryID(7) {
		w.call(t, 20+i, &lockv1.AcquireRequest{
			SessionId: s1, Name: fmt.Sprint("list/", i), RequestId: hexID(uint64(20 + i)),
		})
	}
	var names []string
	token, n := "", uint32(3)
	for i := unaryID(30); ; i++ {
		l := w.call(t, i, &lockv1.ListRequest{Prefix: "list/", PageSize: &n,
			PageToken: token}).Response.(*lockv1.ListResponse)
		for _, d := range l.Locks {
			names = append(names, d.Name)
		}
		if token = l.NextPageToken; token == "" {
			break
		}
	}
	if fmt.Sprint(names) != "[list/0 list/1 list/2 list/3 list/4 list/5 list/6]" {
		t.Errorf("list: %v", names)
	}
	ls := w.call(t, 40, &lockv1.ListSessionsRequest{}).Response.(*lockv1.ListSessionsResponse)
	if len(ls.Sessions) != 2 {
		t.Errorf("sessions: %v", ls)
	}
	if a := w.call(t, 41, &lockv1.CloseSessionRequest{SessionId: s1}); a.Failure != nil {
		t.Errorf("close: %v", a)
	}
	w.checkEmpty(t)
	ka = w.call(t, 42, &lockv1.KeepAliveRequest{SessionId: s1}).Response.(*lockv1.KeepAliveResponse)
	if len(ka.Holds) != 0 {
		t.Errorf("keep-alive of a closed session: %v", ka)
	}
	w.settleFor(3 * time.Minute)
	w.checkNoLeaks(t)
}

func TestInvalidRequests(t *testing.T) {
	w := newSim(2, 2, 3)
	w.boot()
	s := w.openSession(t, 1)
	manyTags := map[string]uint64{}
	for i := range uint64(maxTags + 1) {
		manyTags[tag{1, i, i}.String()] = 0
	}
	hold := &lockv1.HoldRef{Name: "x", Token: 1}
	const fast = lockv1.Tier_TIER_FAST
	u := func(v uint64) *uint64 { return &v }
	p := func(v uint32) *uint32 { return &v }
	for i, tc := range []struct {
		req   proto.Message
		field string
	}{
		{&lockv1.OpenSessionRequest{}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\nb"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\u202eb"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\u200bb"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "\ufeffa"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "\u2066a\u2069"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\u2028b"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "\u3164"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\U000e0041"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a\xff"}, "client"},
		{&lockv1.OpenSessionRequest{Client: "a", TtlMs: u(0)}, "ttl_ms"},
		{&lockv1.OpenSessionRequest{Client: "a", TtlMs: u(999)}, "ttl_ms"},
		{&lockv1.OpenSessionRequest{Client: "a", TtlMs: u(600_001)}, "ttl_ms"},
		{&lockv1.KeepAliveRequest{}, "session_id"},
		{&lockv1.KeepAliveRequest{SessionId: "s_nonsense"}, "session_id"},
		{&lockv1.KeepAliveRequest{SessionId: s, Tags: map[string]uint64{"garbage!": 0}}, "tags"},
		{&lockv1.KeepAliveRequest{SessionId: s, Tags: manyTags}, "tags"},
		{&lockv1.KeepAliveRequest{SessionId: s, ChecksumBelow: lockv1.MaxSeq + 1}, "checksum_below"},
		{&lockv1.KeepAliveRequest{SessionId: s, Holds: []*lockv1.HoldRef{hold, {Name: "x"}}}, "holds[1].token"},
		{&lockv1.KeepAliveRequest{SessionId: s, Holds: []*lockv1.HoldRef{nil}}, "holds[0].name"},
		{
			&lockv1.KeepAliveRequest{SessionId: s, Holds: slices.Repeat([]*lockv1.HoldRef{hold}, maxNamedHolds+1)},
			"holds",
		},
		{&lockv1.CloseSessionRequest{SessionId: s, Tags: []string{""}}, "tags"},
		{&lockv1.CloseSessionRequest{SessionId: s, Tags: slices.Collect(maps.Keys(manyTags))}, "tags"},
		{&lockv1.CloseSessionRequest{SessionId: s, Names: slices.Repeat([]string{"x"}, maxTags+1)}, "names"},
		{&lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: lockv1.MaxSeq + 1}, "seq"},
		{&lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1, RequestId: hexID(1)}, "request_id"},
		{&lockv1.AcquireRequest{SessionId: s, Name: "x", FirstIncompleteSeq: 1, RequestId: hexID(1)}, "seq"},
		{
			&lockv1.AcquireRequest{SessionId: s, Name: "x", Seq: 1, FirstIncompleteSeq: lockv1.MaxSeq + 1},
			"first_incomplete_seq",
		},
		{&lockv1.AcquireRequest{Name: "x", Seq: 1, Tier: fast}, "seq"},
		{&lockv1.ReleaseRequest{Name: "x", Token: 1, Seq: 1}, "session_id"},
		{&lockv1.CancelRequest{SessionId: s, Name: "x", Seq: 1, RequestId: hexID(1)}, "request_id"},
		{&lockv1.AcquireRequest{SessionId: s, RequestId: hexID(1)}, "name"},
		{&lockv1.AcquireRequest{SessionId: s, Name: "x", RequestId: "12"}, "request_id"},
		{&lockv1.ReleaseRequest{Name: "x"}, "token"},
		{&lockv1.ReleaseRequest{Name: "x", Token: 1 << 53}, "token"},
		{&lockv1.ReleaseRequest{Token: 5}, "name"},
		{&lockv1.CancelRequest{SessionId: s, Name: "x"}, "request_id"},
		{&lockv1.DescribeRequest{}, "name"},
		{&lockv1.DescribeRequest{Name: lockv1.FormatHandle("x", 1, 1)}, "name"},
		{&lockv1.AcquireRequest{SessionId: s, Name: lockv1.FormatHandle("x", 1, 1), Seq: 1}, "name"},
		{&lockv1.AcquireRequest{SessionId: s, Name: "namespace/" + lockv1.FormatHandle("x", 1, 1), Seq: 1}, "name"},
		{&lockv1.AcquireRequest{Name: lockv1.FormatHandle("x", 1, 1), Tier: fast}, "name"},
		{&lockv1.CheckTokenRequest{Name: "x"}, "token"},
		{&lockv1.ListRequest{PageSize: p(0)}, "page_size"},
		{&lockv1.ListRequest{PageToken: "%"}, "page_token"},
		{&lockv1.ListRequest{PageToken: "YWI\n"}, "page_token"},
		{&lockv1.ListRequest{PageToken: "YWJ"}, "page_token"},
		{&lockv1.ForceReleaseRequest{Name: "x"}, "reason"},
		{&lockv1.ForceReleaseRequest{Name: "x", Reason: "\u200f"}, "reason"},
		{&lockv1.ListSessionsRequest{MaxSessions: p(0)}, "max_sessions"},
		{&lockv1.RevokeSessionRequest{Id: "zz", Reason: "r"}, "id"},
	} {
		a := w.call(t, unaryID(100+i), tc.req)
		if a.Failure == nil || codes.Code(a.Failure.Code) != codes.InvalidArgument ||
			a.Failure.Detail.Field != tc.field || a.Failure.Detail.Rule == "" {
			t.Errorf("%T %.200s: %v", tc.req, tc.req, a.Failure)
		}
	}
	w.settleFor(3 * time.Minute)
	w.checkNoLeaks(t)
}

// TestLongWait checks that a grant after a wait longer than the TTL comes with a freshly renewed lease.
func TestLongWait(t *testing.T) {
	w := newSim(4, 2, 3)
	w.boot()
	s1, s2 := w.openSession(t, 1), w.openSession(t, 2)
	g := w.call(t, 3,
		&lockv1.AcquireRequest{SessionId: s1, Name: "x", RequestId: hexID(3)}).Response.(*lockv1.AcquireResponse)
	wait := uint64(60_000)
	from := w.now
	w.begin(4, Call{Request: &lockv1.AcquireRequest{
		SessionId: s2, Name: "x", RequestId: hexID(4), WaitMs: &wait,
	}})
	w.settleFor(25 * time.Second)
	w.call(t, 5, &lockv1.ReleaseRequest{Name: "x", Token: g.Token})
	w.settle()
	if len(w.results[4]) != 1 {
		t.Fatalf("got responses %v, want one", w.results[4])
	}
	a := w.results[4][0].Response.(*lockv1.AcquireResponse)
	if left := time.Duration(a.LeaseForMs)*time.Millisecond - (w.now - from); !a.Granted || left < 2*time.Second ||
		left > 10*time.Second {
		t.Fatalf("granted %v with %v left of its lease", a, left)
	}
}

func TestCallsTimeOutWithoutNodes(t *testing.T) {
	w := newSim(4, 1, 3)
	w.boot()
	s := w.openSession(t, 1)
	for _, n := range w.nodes {
		w.down(n)
	}
	from := w.now
	for i, req := range []proto.Message{
		&lockv1.AcquireRequest{SessionId: s, Name: "x", RequestId: hexID(3)}, &lockv1.DescribeRequest{Name: "x"},
		&lockv1.CloseSessionRequest{SessionId: s},
	} {
		a := w.call(t, unaryID(10+i), req)
		if a.Failure == nil || codes.Code(a.Failure.Code) != codes.Unavailable ||
			w.now-from > time.Duration(i+1)*6*time.Second {
			t.Errorf("%T after %v: %v", req, w.now-from, a)
		}
	}
	w.settleFor(3 * time.Minute)
	w.checkNoLeaks(t)
}

// TestUnaryStorm mixes disconnecting callers, lost responses and leader changes. Each call must get exactly
// one response, and no orphan may remain.
func TestUnaryStorm(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { unaryStorm(t, seed, false) })
		t.Run(fmt.Sprint("moving,seed=", seed), func(t *testing.T) { unaryStorm(t, seed, true) })
	}
}

func unaryStorm(t *testing.T, seed uint64, moving bool) {
	w := newSim(seed+1000, 3, 3)
	var mv *migrator
	if moving {
		mv = w.enableMigrations()
	}
	w.boot()
	var sessions []string
	for i := range unaryID(4) {
		sessions = append(sessions, w.openSession(t, i+1))
	}
	w.unknown, w.reorder, w.duplicate = 50, 200, 100
	type acq struct {
		name, sess string
		gone       bool
	}
	acqs := map[unaryID]*acq{}
	var order []unaryID
	next := unaryID(100)
	released := map[unaryID]bool{}
	for range 500 {
		if moving && w.rng.IntN(4) == 0 {
			mv.step([]string{"n0", "n1", "n2"})
			if w.rng.IntN(8) == 0 {
				mv.publish()
			}
		}
		switch w.rng.IntN(9) {
		case 0, 1:
			next++
			a := &acq{name: fmt.Sprint("n", w.rng.IntN(3)), sess: sessions[w.rng.IntN(4)]}
			wait := uint64(w.rng.IntN(2) * 3000)
			acqs[next] = a
			order = append(order, next)
			w.begin(next, Call{Request: &lockv1.AcquireRequest{
				SessionId: a.sess, Name: a.name, WaitMs: &wait,
			}})
		case 2:
			if len(order) > 0 {
				id := order[len(order)-1-w.rng.IntN(min(4, len(order)))]
				if len(w.results[id]) == 0 && !acqs[id].gone {
					acqs[id].gone = true
					w.abort(id)
				}
			}
		case 3:
			w.elect(w.shards[w.rng.IntN(3)], uint64(w.rng.IntN(3)+1))
		case 4:
			if n := w.nodes[w.rng.IntN(3)]; n.up {
				w.down(n)
			} else {
				w.up(n)
			}
		case 5:
			for _, id := range order {
				if as := w.results[id]; len(as) > 0 && !released[id] {
					if r, ok := as[0].Response.(*lockv1.AcquireResponse); ok && r.Granted {
						released[id] = true
						next++
						w.begin(next, Call{Request: &lockv1.ReleaseRequest{Name: acqs[id].name, Token: r.Token}})
						break
					}
				}
			}
		default:
			for range w.rng.IntN(30) {
				w.deliverOne()
			}
			w.advance(w.now + time.Duration(w.rng.IntN(200))*time.Millisecond)
		}
	}
	w.unknown, w.reorder = 0, 0
	if moving {
		mv.finish()
	}
	for _, n := range w.nodes {
		if !n.up {
			w.up(n)
		}
	}
	for range 60 {
		w.settleFor(300 * time.Millisecond)
		for _, id := range order {
			if as := w.results[id]; len(as) > 0 {
				if r, ok := as[0].Response.(*lockv1.AcquireResponse); ok && r.Granted {
					next++
					w.begin(next, Call{Request: &lockv1.ReleaseRequest{Name: acqs[id].name, Token: r.Token,
						SessionId: acqs[id].sess, RequestId: as[0].Call.Request.(*lockv1.AcquireRequest).RequestId}})
				}
			}
		}
	}
	w.settle()
	for _, id := range order {
		n := len(w.results[id])
		if n != 1 || acqs[id].gone && w.results[id][0].Failure == nil {
			t.Errorf("call %d (disconnected=%v): got %d responses, want one, and a failure if disconnected",
				id, acqs[id].gone, n)
		}
	}
	w.checkEmpty(t)
	w.settleFor(3 * time.Minute)
	w.checkNoLeaks(t)
}

// TestBeforeTheMap checks that reads wait for the first placement map. Opening a session needs the map's
// cluster ID, and fails with a retryable error.
func TestBeforeTheMap(t *testing.T) {
	w := newSim(6, 2, 3)
	f := w.openAs(1, "c").openFailure()
	if reason.Of(f) != reason.NoMap || codes.Code(f.GetCode()) != codes.Unavailable {
		t.Fatalf("OpenSession failed with %v", f)
	}
	w.begin(1, Call{Request: &lockv1.DescribeRequest{Name: "x"}})
	w.settle()
	w.boot()
	w.settle()
	if len(w.results[1]) != 1 || w.results[1][0].Failure != nil {
		t.Fatalf("got responses %v, want one success", w.results[1])
	}
	// A call whose caller disconnects before the first map leaves no state behind.
	w2 := newSim(6, 2, 3)
	w2.begin(1, Call{Request: &lockv1.DescribeRequest{Name: "x"}})
	w2.abort(1)
	w2.boot()
	if a := w2.results[1]; len(a) != 1 || reason.Of(a[0].Failure) != reason.Cancelled {
		t.Fatal("an operation outlived its caller")
	}
	w2.checkNoLeaks(t)
}

// TestUndelivered checks that a grant is released if its response could not be written.
func TestUndelivered(t *testing.T) {
	w := newSim(7, 2, 3)
	w.boot()
	s := w.openSession(t, 1)
	grant := w.call(t, 2, &lockv1.AcquireRequest{SessionId: s, Name: "x"})
	if !grant.NeedsUndo() {
		t.Fatalf("got %v, want a grant that needs an undo", grant)
	}
	if repeated := w.call(t, 3, grant.Call.Request); repeated.NeedsUndo() {
		t.Errorf("%v needs an undo, although its caller chose the request ID", repeated)
	}
	w.step(Input{Kind: CallUndelivered, Reply: &grant})
	w.settle()
	w.checkEmpty(t)
	w.checkNoLeaks(t)
}

// TestOtherGateway checks that one gateway renews holds acquired through another, and that an expired
// registration blocks acquires with a request ID only in its own shard.
func TestOtherGateway(t *testing.T) {
	w := newSim(9, 4, 3)
	w.boot()
	s := w.openSession(t, 1)
	other := w.newGateway()
	other.boot()
	for i := range uint32(4) {
		other.call(t, unaryID(i), &lockv1.AcquireRequest{SessionId: s, Name: nameIn(w, i+1), RequestId: hexID(9)})
	}
	ka := w.call(t, 2, &lockv1.KeepAliveRequest{SessionId: s}).Response.(*lockv1.KeepAliveResponse)
	if len(ka.Holds) != 4 || ka.LeaseForMs != 10000 {
		t.Fatalf("KeepAlive: got %v, want a 10 s renewal", ka)
	}
	for _, sh := range w.shards[:1] {
		for _, r := range sh.regs {
			sh.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
		w.notify(sh)
	}
	w.settle()
	for name, ends := range map[string]bool{nameIn(w, 1): true, nameIn(w, 2): false} {
		a := w.call(t, unaryID(3+len(w.results)), &lockv1.AcquireRequest{SessionId: s, Name: name, RequestId: hexID(3)})
		if ended := reason.Of(a.Failure) == reason.SessionEnded; ended != ends {
			t.Errorf("an acquire after one registration of four has expired: %v, want rejected: %v", a, ends)
		}
	}
}

// nameIn returns a lock name that hashes to the given shard.
func nameIn(w *sim, id uint32) string {
	for i := 0; ; i++ {
		name := fmt.Sprint("in", i)
		if s, _ := hashRouter(len(w.shards)).Route(name); uint32(s) == id {
			return name
		}
	}
}

// A missing fencing token gets its own message instead of a range error.
func TestMissingToken(t *testing.T) {
	for token, want := range map[uint64]string{0: "must be set", lockv1.MaxToken + 1: "must be 1 to "} {
		if f := checkToken(token); f == nil || !strings.HasPrefix(f.Detail.Rule, want) {
			t.Errorf("%d: %v, want %q", token, f, want)
		}
	}
	if f := checkToken(lockv1.MaxToken); f != nil {
		t.Errorf("the largest token: %v", f)
	}
}
