package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// TestListsHoldUpNobody: many lists of a shard with many locks go on a part per
// step, in turn; more than a few at a time are rejected; everything else is
// answered meanwhile.
func TestListsHoldUpNobody(t *testing.T) {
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
	ask := func() uint64 {
		return s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Max: 1000}}})
	}
	var ids []uint64
	for range maxLists + 3 {
		ids = append(ids, ask())
	}
	s.until(second, "the first list", func() bool { return len(s.responses[ids[0]]) > 0 })
	// The others are under way: this acquire overtakes them.
	c.seq++
	id := s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, locks), 0))
	s.until(second, "the acquire", func() bool { return len(s.responses[id]) > 0 })
	if len(s.responses[ids[maxLists-1]]) > 0 {
		t.Error("all lists were made before an acquire was answered")
	}
	s.until(second, "the last list", func() bool { return len(s.responses[ids[maxLists-1]]) > 0 })
	for i, id := range ids {
		resp := s.responses[id][0]
		if i < maxLists {
			if res := resp.GetList(); len(res.GetLocks()) != 1000 || !res.More {
				t.Fatalf("list %d: %d locks, more %v, %v", i, len(res.GetLocks()), res.GetMore(), resp.GetFailure())
			}
		} else if d := resp.GetFailure().GetDetail(); d.GetReason() != reason.ShardOverloaded || d.GetLimitName() != "lists" {
			t.Errorf("list %d, beyond the bound, was answered with %v", i, resp)
		}
	}
	// An office that ends leaves nobody waiting.
	id = ask()
	s.until(second, "a list under way", func() bool { return len(n.w.byShard[1].lists) > 0 })
	s.partition(n.id)
	s.until(5*second, "an answer", func() bool { return len(s.responses[id]) > 0 })
	if d := s.responses[id][0].GetFailure().GetDetail(); s.responses[id][0].GetList() == nil && d.GetReason() != reason.NotLeader {
		t.Errorf("answered with %v", s.responses[id][0])
	}
}

// TestShownAsOfNow: what describe and list say of how long a lock is held and
// waited for counts up to now, on a shard where nothing has been written since.
func TestShownAsOfNow(t *testing.T) {
	s := newSim(t, 35, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 600_000), s.client(1, 600_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	b.seq++
	s.send(n, b.stream, 1, b.acquireReq(b.seq, name, 600_000))
	s.run(200 * milli)
	before := n.w.byShard[1].m.Time()
	s.run(3300 * milli) // less than the leader lets pass until it logs its time
	d := s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}}).GetDescribe()
	l := s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Max: 10}}}).GetList().GetLocks()
	if at := n.w.byShard[1].m.Time(); at != before {
		t.Fatalf("an entry was written meanwhile: %d, %d", before, at)
	}
	if len(d.GetHolders()) != 1 || len(d.GetQueue()) != 1 || len(l) != 1 || len(l[0].Holders) != 1 {
		t.Fatalf("%v; %v", d, l)
	}
	for what, got := range map[string]uint64{"describe": d.Holders[0].HeldForMs, "list": l[0].Holders[0].HeldForMs, "the queue": d.Queue[0].WaitingMs} {
		if got < 3300 || got > 4000 {
			t.Errorf("%s says %d ms after more than 3,300", what, got)
		}
	}
}

// TestListsGoOnBehindPassedDelays: a page of names whose lock-delays have passed
// up to now, though the state still has them, is not the end of a list of which
// more follows: an empty page has no last name to go on from.
func TestListsGoOnBehindPassedDelays(t *testing.T) {
	s := newSim(t, 36, 3, 1)
	n := s.waitLeader(1)
	dying, c := s.client(1, 1000), s.client(1, 600_000)
	names := []string{s.nameIn(1, 0), s.nameIn(1, 1)}
	slices.Sort(names)
	dying.seq++
	req := dying.acquireReq(dying.seq, names[0], 0)
	req.GetAcquire().LockDelayMs = 2000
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
			t.Fatalf("a page of one has %d, more %v", len(l.GetLocks()), l.GetMore())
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
		t.Errorf("it saw %v", seen)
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
