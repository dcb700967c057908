package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// Lists of a large shard are scanned incrementally and do not block other requests.
func TestListsDoNotBlockRequests(t *testing.T) {
	s := newSim(t, 34, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	const locks = 5 * scanPerStep
	for i := range locks {
		c.seq++
		s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, i), 0))
		if i%1000 == 999 {
			s.run(5 * milli)
		}
	}
	s.run(second)
	request := func() uint64 {
		list := &nodev1.List{Max: 1000, Order: lockv1.ListOrder_LIST_ORDER_AGE} // visits every lock
		return s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_List{List: list}})
	}
	var ids []uint64
	for range 16 {
		ids = append(ids, request())
	}
	s.until(second, "the first list", func() bool { return len(s.responses[ids[0]]) > 0 })
	// The acquire must complete while the other lists are in progress.
	c.seq++
	id := s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, locks), 0))
	s.until(second, "the acquire", func() bool { return len(s.responses[id]) > 0 })
	if len(s.responses[ids[15]]) > 0 {
		t.Error("the acquire waited for all lists")
	}
	s.until(second, "the last list", func() bool { return len(s.responses[ids[15]]) > 0 })
	for i, id := range ids {
		resp := s.responses[id][0]
		if res := resp.GetList(); len(res.GetLocks()) != 1000 || !res.More {
			t.Fatalf("list %d: %d locks, more %v, %v", i, len(res.GetLocks()), res.GetMore(), resp.GetFailure())
		}
	}
	// A list gets a response even if the leader steps down.
	id = request()
	s.until(second, "a list in progress", func() bool { return n.w.byShard[1].leader.lists.active > 0 })
	s.partition(n.id)
	s.until(5*second, "a response", func() bool { return len(s.responses[id]) > 0 })
	if d := s.responses[id][0].GetFailure().GetDetail(); s.responses[id][0].GetList() == nil &&
		d.GetReason() != reason.NotLeader {
		t.Errorf("got %v, want a list or NOT_LEADER", s.responses[id][0])
	}
}

// Hold and wait durations in Describe and List keep advancing on a shard without writes.
func TestDurationsAdvanceWithoutWrites(t *testing.T) {
	s := newSim(t, 35, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 600_000), s.client(1, 600_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	b.seq++
	s.send(n, b.stream, 1, b.acquireReq(b.seq, name, 600_000))
	s.run(200 * milli)
	before := n.w.byShard[1].m.Time()
	s.run(3300 * milli) // less than timeEntryInterval
	d := s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}).GetDescribe()
	l := s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Max: 10}}}).GetList().GetLocks()
	if at := n.w.byShard[1].m.Time(); at != before {
		t.Fatalf("an entry was written meanwhile: %d, %d", before, at)
	}
	if len(d.GetHolders()) != 1 || len(d.GetQueue()) != 1 || len(l) != 1 || len(l[0].Holders) != 1 {
		t.Fatalf("%v; %v", d, l)
	}
	for desc, got := range map[string]uint64{
		"describe": d.Holders[0].HeldForMs, "list": l[0].Holders[0].HeldForMs, "the queue": d.Queue[0].WaitingMs,
	} {
		if got < 3300 || got > 4000 {
			t.Errorf("%s reports %d ms, want 3300 to 4000", desc, got)
		}
	}
}

// A page with only elapsed lock-delays must be skipped, because a client cannot continue from an empty page.
func TestListSkipsElapsedLockDelays(t *testing.T) {
	s := newSim(t, 36, 3, 1)
	n := s.waitLeader(1)
	dying, c := s.client(1, 1000), s.client(1, 600_000)
	names := []string{s.nameIn(1, 0), s.nameIn(1, 1)}
	slices.Sort(names)
	dying.seq++
	req := dying.acquireReq(dying.seq, names[0], 0)
	req.GetAcquire().Options = encodeOptions(&lockv1.HoldOptions{LockDelayMs: 2000})
	if r := s.do(1, dying.stream, req); r.GetAcquire().GetGranted() == nil {
		t.Fatalf("not granted: %v", r)
	}
	c.mustAcquire(names[1])
	seen := map[string]int{}
	for end := s.now + 8*second; s.now < end; {
		id := s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Max: 1}}})
		s.until(second, "a list", func() bool { return len(s.responses[id]) > 0 })
		l := s.responses[id][0].GetList()
		if len(l.GetLocks()) != 1 {
			t.Fatalf("page has %d locks (more=%v), want 1", len(l.GetLocks()), l.GetMore())
		}
		switch d := l.Locks[0]; {
		case d.Name == names[1]:
			seen["the next"]++
		case d.DelayedMs > 0:
			seen["delayed"]++
		default:
			seen["held"]++
		}
	}
	if len(seen) != 3 {
		t.Errorf("observed states %v, want all three", seen)
	}
}

// The prefix applies before the limit, and the page has the smallest names, not the oldest registrations.
func TestListRegistrationsFiltersAndOrders(t *testing.T) {
	var all []shard.RegistrationView
	for i := range 12_000 {
		all = append(all, shard.RegistrationView{Client: fmt.Sprintf("%05d", 11_999-i)})
	}
	for prefix, want := range map[string]string{
		"": "[00000 00001 00002] true", "0012": "[00120 00121 00122] true", "00007": "[00007] false", "x": "[] false",
	} {
		res := listRegistrations(slices.Values(all), &nodev1.ListRegistrations{Max: 3, ClientPrefix: prefix})
		var clients []string
		for _, g := range res.Registrations {
			clients = append(clients, g.Client)
		}
		if got := fmt.Sprint(clients, res.More); got != want {
			t.Errorf("prefix %q: got %s, want %s", prefix, got, want)
		}
	}
}
