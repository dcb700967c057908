package diagnosis

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const turn = "x#pool-0123456789abcdef-turn"

// parseLocks parses locks such as "x/3: a b < c; y: c < a". The limit makes a lock counted, and "<" separates its
// holders from its queue. A session is a letter followed by options: ~ for shared, *N for permits and @N for an age in
// seconds. By default holds are 60 s old and waits 30 s. The name T is the turn of a pool, which a lock lists with
// options such as "x#3*2" for a size of 3 and a count of 2.
func parseLocks(text string) (locks []*lockv1.DescribeResponse) {
	number := func(word, mark string, unset int) int {
		if _, digits, ok := strings.Cut(word, mark); ok {
			unset, _ = strconv.Atoi(digits)
		}
		return unset
	}
	for part := range strings.SplitSeq(text, "; ") {
		head, body, _ := strings.Cut(part, ":")
		holders, waiters, _ := strings.Cut(body, "<")
		l := &lockv1.DescribeResponse{Name: head[:1], Limit: uint32(number(head, "/", 0))}
		if head, count, _ := strings.Cut(head, "*"); strings.Contains(head, "#") {
			l.Pools = []*lockv1.Pool{
				{Turn: turn, Size: uint32(number(head, "#", 0)), Count: uint32(max(number("*"+count, "*", 1), 1))},
			}
		} else if head == "T" {
			l.Name = turn
		}
		mode := func(word string) lockv1.Mode {
			switch {
			case l.Limit > 0:
				return lockv1.Mode_MODE_COUNTED
			case strings.Contains(word, "~"):
				return lockv1.Mode_MODE_SHARED
			}
			return lockv1.Mode_MODE_EXCLUSIVE
		}
		for i, h := range strings.Fields(holders) {
			l.Holders = append(l.Holders, &lockv1.Holder{Client: h[:1], Session: h[:1], Mode: mode(h),
				Token: uint64(i + 1), Permits: uint32(number(h, "*", 1)), HeldForMs: uint64(1000 * number(h, "@", 60))})
		}
		for w := range strings.FieldsSeq(waiters) {
			l.Queue = append(l.Queue, &lockv1.Waiter{Client: w[:1], Session: w[:1], Mode: mode(w),
				Permits: uint32(number(w, "*", 1)), WaitingMs: uint64(1000 * number(w, "@", 30))})
		}
		l.Waiters = uint64(len(l.Queue))
		locks = append(locks, l)
	}
	return locks
}

func TestDeadlocks(t *testing.T) {
	// A cycle is written as its waiters and locks, followed by the victim's lock and by ? if it is suspected.
	for _, c := range []struct{ name, locks, want string }{
		{"chain", "x: a < b; y: b < c", ""},
		{"two sessions", "x: a < b; y: b@40 < a", "bx ay !y"},
		{"waiters outside the cycle", "w: c < d; x: a < c b; y: b < e; z: e < a", "az ey bx !z"},
		{"two cycles", "w: c < d; x: a < b; y: b < a; z: d < c", "dw cz !w, bx ay !x"},
		{"recent wait", "x: a < b; y: b < a@0", ""},
		{"recent hold", "x: a@0 < b; y: b < a", ""},
		{"edges that may not have coexisted", "x: a < b; y: b < a@2", ""},
		{"writer waits for all readers", "x: a~ c~ < b; y: b < a", "bx ay !x"},
		{"reader queued behind a writer", "x: a~ < c b~; y: b < a", "ay bx !y"},
		{"both readers in cycles", "x: a~@50 c~@50 < b; y: b < a c", "bx ay !x, bx cy !x"},
		{"semaphore with a running holder", "x/2: a c < b; y: b < a", ""},
		{"semaphore that needs both holders", "x/2: a c < b*2; y: b < a", "bx ay !x"},
		{"semaphore with blocked holders", "x/2: a c < b; y: b < a c", "bx ay !x"},
		{"semaphore whose holder waits for a running one", "x/2: a c < b; y: b < a; z: d < c", ""},
		{"several waits", "x: a < b; y: b < a; z: c < a", "bx ay !x?"},
		{"hold granted during the wait", "x: a@10 < b; y: b < a", "bx ay !x?"},
		{"own lock", "x: a < a", "ax !x?"},
		{"own lock does not hide a cycle", "x: a < a b; y: b@50 < a", "ay bx !y?, ax !x?"},
		{"lock-delay", "x: < b; y: b < a", ""},
		{"nested calls of a pool", "x#2: a; y#2: b@50; T: a@40 < b", "ay bx !y"},
		{"pool with a running holder", "x#3: a; y#3: b; z#3: c; T: a < b", ""},
		{"pool with a name that is not in the graph", "x#3: a; y#3: b; T: a < b", ""},
		{"pool with a reserved name", "x#3: a; y#3: b; z#3:; T: a < b", ""},
		{"pool with too few available names", "x#3*2: a; y#3*2: b@50; z#3*2: c; T: a < b", "ay bx !y"},
		{"count of an earlier caller", "x#3*2: a; y#3: b; z#3: c; T: a < b", ""},
		{"pool that needs two victims", "x#2*2: b; y#2*2: c; z: a@90 < b c; T: a", "ax bz !x, ay cz !y"},
		{"pool whose holder waits for a running one", "x#2: a; y#2: b; z: c < b; T: a", ""},
		{"pool and a plain lock", "x#1: b@50; y: a < b; T: a", "ax by !x"},
		{"recent first caller", "x#2: a; y#2: b; T: a@0 < b", ""},
		{"goroutines that share a pool", "x#1: c; T: a < a", ""},
		{"turn that no name lists", "T: a < b; y: b < a", ""},
		{"first caller that also queues at a name", "x#2: b < a; y#2: c; z: a < b; T: a", ""},
		{"the same without the turn", "x#2: b < a; y#2: c; z: a < b", "ax bz !x?"},
	} {
		var got []string
		found, _ := NewGraph(parseLocks(c.locks), time.Second, 3*time.Second).Deadlocks()
		for _, d := range found {
			text := ""
			for i, e := range d.Cycle {
				if next := d.Cycle[(i+1)%len(d.Cycle)]; e.Holder.Session != next.Waiter.Session {
					t.Errorf("%s: the edges do not form a cycle: %v", c.name, d.Cycle)
				}
				text += e.Waiter.Client + e.Lock + " "
			}
			text += "!" + d.Victim.Lock
			if d.Suspected != "" {
				text += "?"
			}
			got = append(got, text)
		}
		if got := strings.Join(got, ", "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWhy(t *testing.T) {
	for _, c := range []struct{ locks, want string }{
		{"x: a", "0 x a running"},
		{"x: a < b; y: c < a; z: d < c", "0 x a waiting, 1 y c waiting, 2 z d running"},
		{"x: a < b; y: b < a", "0 x a waiting, 1 y b waiting, 2 x a cycle"},
		{"x: a~ b~; y: c < a b; z: < c", "0 x a waiting, 1 y c waiting, 2 z  , 0 x b waiting, 1 y c waiting"},
		{"z: a; x#2: b; y#2: c; T: a < a", "0 z a waiting, 1 x b running, 1 y c running"},
		{"T: a < d; x#2: b; y#2: c", "0 x b running, 0 y c running"},
		{"z: a; T: b < a", "0 z a waiting, 1 " + turn + "  "},
	} {
		locks := parseLocks(c.locks)
		steps, _ := NewGraph(locks, 0, 0).Why(locks[0])
		var got []string
		for _, s := range steps {
			got = append(got, fmt.Sprintf("%d %s %s %s", s.Depth, s.Lock, s.Holder.GetClient(), s.State))
		}
		if got := strings.Join(got, ", "); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.locks, got, c.want)
		}
	}
}

func TestDemandCountsEachCallerOnce(t *testing.T) {
	for text, want := range map[string]uint64{
		"x#2: h < d; T: a < b c": 4, "x#2: h < d a; T: a < b c": 4, "x#2: h < d; T:": 1, "T: a < b; T:": 2,
	} {
		locks := parseLocks(text)
		queue := NewPoolQueue(&lockv1.Pool{Turn: turn}, locks[1])
		if got := NewDemand(locks[0], []PoolQueue{queue}).Total; got != want {
			t.Errorf("%s: got %d waiters, want %d", text, got, want)
		}
	}
}

func TestLargeGraphsAreBounded(t *testing.T) {
	ring := func(n, step int) (locks []*lockv1.DescribeResponse) {
		for i := range n {
			l := parseLocks("x: a < b")[0]
			l.Name, l.Holders[0].Session, l.Queue[0].Session = fmt.Sprint(i), fmt.Sprint(i), fmt.Sprint((i+step)%n)
			locks = append(locks, l)
		}
		return locks
	}
	locks := ring(1000, 1)
	g := NewGraph(locks, 0, 0)
	if d, complete := g.Deadlocks(); !complete || len(d) != 1 || len(d[0].Cycle) != 1000 {
		t.Errorf("got %d cycles, want one of 1,000 sessions", len(d))
	}
	if steps, truncated := g.Why(locks[0]); len(steps) != maxSteps || !truncated {
		t.Errorf("got %d steps, truncated %v", len(steps), truncated)
	}
	if d, _ := NewGraph(ring(1000, 500), 0, 0).Deadlocks(); len(d) != maxDeadlocks {
		t.Errorf("got %d of 500 cycles, want %d", len(d), maxDeadlocks)
	}
	locks[0].Waiters++
	if g.Incomplete || !NewGraph(locks, 0, 0).Incomplete {
		t.Error("only a graph with a truncated queue is incomplete")
	}
}

// Each shared hold of a session that also waits for the lock is a cycle of its own.
func TestDeadlocksBoundsItsWork(t *testing.T) {
	for n, want := range map[int]bool{1: true, 50: false} {
		text := strings.Repeat("; x: "+strings.Repeat("a~ ", 1000)+"< a", n)[2:]
		if d, complete := NewGraph(parseLocks(text), 0, 0).Deadlocks(); len(d) == 0 || complete != want {
			t.Errorf("%d locks: got %d cycles, complete %v", n, len(d), complete)
		}
	}
}

// A waiter of a lock with a truncated list of pools may be the first caller of an omitted pool.
func TestTruncatedListOfPools(t *testing.T) {
	for _, want := range []bool{false, true} {
		locks := parseLocks("x: a < b; y: b < a")
		locks[0].PoolsTruncated = want
		for i := range 16 {
			name := fmt.Sprintf("x#pool-%016x-turn", i)
			locks[0].Pools = append(locks[0].Pools, &lockv1.Pool{Turn: name, Size: 2, Count: 1})
			locks = append(locks, &lockv1.DescribeResponse{Name: name})
		}
		g := NewGraph(locks, 0, 0)
		d, _ := g.Deadlocks()
		if g.Incomplete != want || len(d) != 1 || (d[0].Suspected != "") != want {
			t.Errorf("truncated %v: incomplete is %v, with the deadlocks %v", want, g.Incomplete, d)
		}
	}
}
