package core

import (
	"encoding/base64"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// TestMergedListsSkipNothing checks that a page ends no later than the last name of a shard that has more
// rows, because that shard's following names are unknown.
func TestMergedListsSkipNothing(t *testing.T) {
	for _, c := range []struct {
		pages      []string // one per shard: its names, and + if more follow
		n          int
		want, next string
	}{
		{[]string{"a c", "b"}, 5, "a b c", ""},
		{[]string{"a c", "b"}, 2, "a b", "b"},
		{[]string{"a b c+", "x y z"}, 5, "a b c", "c"},
		{[]string{"x y z", "b+"}, 5, "b", "b"},
		{[]string{"a d+", "b c+"}, 5, "a b c", "c"},
		{[]string{"a d+", "b c+"}, 1, "a", "a"},
		{[]string{"", "b c+"}, 2, "b c", "c"},
		{[]string{"", ""}, 2, "", ""},
	} {
		merged := newLockPage("", "", c.n)
		for i, page := range c.pages {
			l := &nodev1.ListResult{More: strings.HasSuffix(page, "+")}
			for _, name := range strings.Fields(strings.TrimSuffix(page, "+")) {
				l.Locks = append(l.Locks, &lockv1.DescribeResponse{Name: name})
			}
			merged.add(shard.ID(i+1), &nodev1.Response{Result: &nodev1.Response_List{List: l}})
		}
		got := merged.response(nil).(*lockv1.ListResponse)
		var names []string
		for _, d := range got.Locks {
			names = append(names, d.Name)
		}
		next, _ := base64.RawURLEncoding.DecodeString(got.NextPageToken)
		if strings.Join(names, " ") != c.want || string(next) != c.next {
			t.Errorf("%q, %d at most: %q, then after %q; want %q, %q", c.pages, c.n, names, next, c.want, c.next)
		}
	}
}

func TestListingsNameUnreachableShards(t *testing.T) {
	w := newSim(1, 2, 2)
	w.boot()
	a := w.open(1)
	a.hold(t, nameIn(w, 1))
	a.hold(t, nameIn(w, 2))
	// The reachable shard is normally read after the unreachable one.
	w.core.routes.Shard(1).MigrationSource = w.core.routes.Shard(2)
	w.core.routes.Shard(2).Owns = []shard.Selector{{HashLast: math.MaxUint64}}
	w.down(w.nodes[1])
	list := func(id unaryID, req proto.Message, wait time.Duration) Reply {
		t.Helper()
		w.begin(id, Call{Request: req})
		w.run(wait)
		if len(w.results[id]) != 1 {
			t.Fatalf("%T: responses after %v: %v", req, wait, w.results[id])
		}
		return w.results[id][0]
	}
	locks, _ := list(1, &lockv1.ListRequest{}, 3*time.Second).Response.(*lockv1.ListResponse)
	if len(locks.GetLocks()) != 1 || !slices.Equal(locks.UnreachableShards, []uint32{2}) {
		t.Errorf("locks: %v", locks)
	}
	sessions, _ := list(2, &lockv1.ListSessionsRequest{}, 3*time.Second).Response.(*lockv1.ListSessionsResponse)
	if len(sessions.GetSessions()) != 1 || !slices.Equal(sessions.UnreachableShards, []uint32{2}) {
		t.Errorf("sessions: %v", sessions)
	}
	w.down(w.nodes[0])
	if got := list(3, &lockv1.ListRequest{}, 6*time.Second); reason.Of(got.Failure) != reason.NoLeader {
		t.Errorf("with no shard reachable: %v", got)
	}
}

func TestListFillsPageWithoutUnreachableShard(t *testing.T) {
	w := newSim(1, 2, 2)
	w.boot()
	a := w.open(1)
	for i := range 3 * MaxPageSize {
		a.acquire(fmt.Sprintf("n%06d", i), 0)
		w.settle()
	}
	w.core.routes.Shard(1).Owns = []shard.Selector{{HashLast: math.MaxUint64 / 2}}
	w.core.routes.Shard(2).Owns = []shard.Selector{{HashFirst: math.MaxUint64/2 + 1, HashLast: math.MaxUint64}}
	w.down(w.nodes[1])
	w.begin(1, Call{Request: &lockv1.ListRequest{PageSize: new(uint32(MaxPageSize))}})
	w.run(listingGrace + time.Second)
	if len(w.results[1]) != 1 {
		t.Fatalf("got %d responses", len(w.results[1]))
	}
	page, _ := w.results[1][0].Response.(*lockv1.ListResponse)
	if len(page.GetLocks()) != MaxPageSize || !slices.Equal(page.GetUnreachableShards(), []uint32{2}) {
		t.Errorf("got %d rows and the unreachable shards %v", len(page.GetLocks()), page.GetUnreachableShards())
	}
}

func TestListFillsPagesFromSmallQuotas(t *testing.T) {
	for _, skewed := range []bool{false, true} {
		w := newSim(1, 32, 3)
		w.boot()
		a := w.open(1)
		var want, got []string
		for i := 0; len(want) < 250; i++ {
			name := fmt.Sprintf("n%06d", i)
			if id, _ := hashRouter(32).Route(name); !skewed || id == 1 || i%500 == 0 {
				want = append(want, name)
				a.acquire(name, 0)
			}
		}
		w.settle()
		w.observe = func(op any) {
			if q, ok := op.(*nodev1.Request); ok && !skewed && q.GetList().GetMax() > 20 {
				t.Fatalf("requested %d rows from one of 32 shards for a page of 100, want at most 20", q.GetList().Max)
			}
		}
		token := ""
		for id := range unaryID(3) {
			r := w.call(t, id+1, &lockv1.ListRequest{PageToken: token}).Response.(*lockv1.ListResponse)
			for _, d := range r.Locks {
				got = append(got, d.Name)
			}
			token = r.NextPageToken
		}
		if !slices.Equal(got, want) || token != "" {
			t.Errorf("skewed=%v: three pages have %d of %d names, then token %q", skewed, len(got), len(want), token)
		}
	}
}

func TestListingsBoundRowsInFlight(t *testing.T) {
	w := newSim(1, 256, 3)
	w.boot()
	const calls = 20
	for id := range unaryID(calls) {
		req := &lockv1.ListSessionsRequest{MaxSessions: new(uint32(MaxSessions))}
		w.begin(id+1, Call{Request: req})
	}
	if rows := w.core.Stats().InFlight * MaxSessions; rows > maxListingRows {
		t.Errorf("%d rows are in flight", rows)
	}
	w.abort(2)
	w.settle()
	if r, ok := w.results[1][0].Response.(*lockv1.ListSessionsResponse); !ok || len(r.UnreachableShards) > 0 {
		t.Errorf("first call: %v", w.results[1])
	}
	if f := w.results[calls][0].Failure; f.GetDetail().GetLimitName() != "listing_rows" {
		t.Errorf("last call: %v", f)
	}
	w.checkNoLeaks(t)
}

func TestSessionPageCountsSurviveTrimming(t *testing.T) {
	p := &sessionPage{size: 2, rows: map[string]*lockv1.SessionInfo{}}
	for _, clients := range []string{"b x", "y z", "v w", "a x", "b u", "a b"} {
		l := &nodev1.ListRegistrationsResult{}
		for _, c := range strings.Fields(clients) {
			g := &nodev1.RegistrationInfo{SessionId: []byte(c), Client: c, Holds: 1}
			l.Registrations = append(l.Registrations, g)
		}
		p.add(1, &nodev1.Response{Result: &nodev1.Response_ListRegistrations{ListRegistrations: l}})
		if len(p.rows) > 2*p.size {
			t.Errorf("%d rows are kept", len(p.rows))
		}
	}
	r := p.response(nil).(*lockv1.ListSessionsResponse)
	if len(r.Sessions) != 2 || r.Sessions[0].Holds != 2 || r.Sessions[1].Holds != 3 || !r.Truncated {
		t.Errorf("got %v, want a with 2 holds and b with 3, truncated", r)
	}
}

// TestListDuringMigration checks that a listing during a migration returns each lock exactly once.
func TestListDuringMigration(t *testing.T) {
	t.Run("to a new shard", func(t *testing.T) {
		w := newSim(1, 2, 3)
		mv := w.enableMigrations()
		w.boot()
		a, names := w.open(1), []string{nameIn(w, 1), nameIn(w, 2)}
		mv.owned = names
		for _, n := range names {
			a.acquire(n, 0)
		}
		w.settle()
		fresh := proto.CloneOf(w.m)
		for _, ms := range fresh.Shards[len(fresh.Shards)-2:] {
			ms.Owns = mv.owns(w.shards[ms.Id-1])
		}
		old := proto.CloneOf(fresh)
		old.Shards = old.Shards[:len(old.Shards)-1] // in the stale map, the first shard owns all names
		last := old.Shards[len(old.Shards)-1]
		last.Owns = append(last.Owns, fresh.Shards[len(fresh.Shards)-1].Owns...)
		old.Generation, fresh.Generation = w.m.Generation+1, w.m.Generation+2
		w.step(Input{Kind: MapUpdate, Map: old, Router: hashRouter(2)})
		w.begin(1, Call{Request: &lockv1.ListRequest{}})
		w.run(100 * time.Millisecond)
		if got := w.results[1]; len(got) != 0 {
			t.Fatalf("got a response without the second shard: %v", got)
		}
		w.step(Input{Kind: MapUpdate, Map: fresh, Router: hashRouter(2)})
		w.settle()
		if got := w.results[1]; len(got) != 1 || len(got[0].Response.(*lockv1.ListResponse).GetLocks()) != 2 {
			t.Fatalf("got %v, want one response with two locks", got)
		}
	})
	for seed := range uint64(80) {
		w := newSim(seed, 4, 3)
		mv := w.enableMigrations()
		w.boot()
		announced := seed%2 == 0 // the map lists each migration before it starts
		a := w.open(1)
		var names []string
		for i := range 12 {
			names = append(names, fmt.Sprintf("n%02d", i))
			a.acquire(names[i], 0)
		}
		w.settle()
		w.m = proto.CloneOf(w.m)
		w.m.Generation++
		mv.owned = names
		for _, s := range w.shards {
			for _, ms := range w.m.Shards {
				if ms.Id == s.id {
					ms.Owns = mv.owns(s)
				}
			}
		}
		w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(4)})
		for i := range unaryID(20) {
			from := w.rng.IntN(4)
			to := (from + 1 + w.rng.IntN(3)) % 4
			k := slices.IndexFunc(names, func(n string) bool { return mv.ownerOf(n) == uint32(from+1) })
			var x *span
			if k >= 0 && announced {
				w.m = proto.CloneOf(w.m)
				w.m.Generation++
				w.m.Migrations = []*placementv1.Migration{
					{Id: uint64(i + 1), FromShard: uint32(from + 1), ToShard: uint32(to + 1)},
				}
				w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(4)})
			}
			w.begin(i+1, Call{Request: &lockv1.ListRequest{}})
			pass := func() {
				for range w.rng.IntN(8) {
					w.deliverOne()
				}
			}
			pass()
			if k >= 0 {
				x = mv.freeze(names[k:k+1], w.shards[to])
			}
			pass()
			if x != nil {
				mv.importSpan(x)
				pass()
				mv.endSpan(x)
			}
			w.settle()
			if len(w.results[i+1]) != 1 || w.results[i+1][0].Failure != nil {
				t.Fatalf("seed %d, list %d: %v", seed, i, w.results[i+1])
			}
			var got []string
			for _, l := range w.results[i+1][0].Response.(*lockv1.ListResponse).Locks {
				got = append(got, l.Name)
			}
			if !slices.Equal(got, names) {
				t.Fatalf("seed %d, list %d: %v", seed, i, got)
			}
		}
	}
}

// TestListWithStaleMap checks that a listing backs off and requests a newer map if some names are owned by a
// shard that the gateway does not know.
func TestListWithStaleMap(t *testing.T) {
	w := newSim(1, 3, 3)
	mv := w.enableMigrations()
	mv.owned = []string{"x"}
	mv.owners["x"] = 3
	full := w.m
	w.m = proto.CloneOf(full)
	w.m.Shards[1].Owns = []*placementv1.Selector{{Prefix: "x", HashLast: 1<<64 - 1}}
	w.m.Shards = w.m.Shards[:3]
	w.boot()
	attempts := 0
	w.observe = func(op any) {
		if q, ok := op.(*nodev1.Request); ok && q.GetList() != nil {
			attempts++
		}
	}
	w.begin(1, Call{Request: &lockv1.ListRequest{}})
	w.run(time.Second)
	if len(w.results[1]) > 0 || attempts > 20 || w.mapRequests == 0 {
		t.Errorf("got responses %v, %d list requests, %d map requests; want none, at most 20, at least 1",
			w.results[1], attempts, w.mapRequests)
	}
	w.m = proto.CloneOf(full)
	w.m.Generation = 2
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(3)})
	w.settle()
	if len(w.results[1]) != 1 || w.results[1][0].Failure != nil {
		t.Errorf("with the map: %v", w.results[1])
	}
	w.checkNoLeaks(t)
}

func TestRankedPageIsBounded(t *testing.T) {
	const shards, size = 100, 3
	for order, want := range map[lockv1.ListOrder]string{
		lockv1.ListOrder_LIST_ORDER_AGE: "0/1 0/2 1/1", lockv1.ListOrder_LIST_ORDER_WAITERS: "99/0 99/1 99/2",
	} {
		p := &rankedPage{lockPage: newLockPage("", "", size), order: order}
		for i := range shards {
			n, l := (i*37+50)%shards, new(nodev1.ListResult)
			for k := range p.quota(nil, shards, false) {
				l.Locks = append(l.Locks, &lockv1.DescribeResponse{
					Name: fmt.Sprint(n, "/", k), Waiters: uint64(n),
					Holders: []*lockv1.Holder{{GrantedUnixMs: int64(n)}},
				})
			}
			l.Locks[0].Holders = nil
			p.add(shard.ID(i+1), &nodev1.Response{Result: &nodev1.Response_List{List: l}})
			if len(p.rows) > 2*size {
				t.Fatalf("%v: %d rows are buffered", order, len(p.rows))
			}
		}
		got := p.response(nil).(*lockv1.ListResponse)
		var names []string
		for _, d := range got.Locks {
			names = append(names, d.Name)
		}
		if strings.Join(names, " ") != want || !got.Truncated || got.NextPageToken != "" {
			t.Errorf("%v: got %v, want %s of a truncated list", order, got, want)
		}
	}
}
