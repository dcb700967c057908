package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// Higher priorities go first, but each lower one has a share of every step.
func TestAdmissionOrder(t *testing.T) {
	a := admission{env: &env{}}
	var labels []string
	push := func(kind, name string) {
		q := &nodev1.Request{Id: uint64(len(labels)), Shard: 1, Op: &nodev1.Request_List{}}
		switch kind {
		case "acquire":
			q.Op = &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: name}}
		case "cancel":
			q.Op = &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{Name: name}}
		}
		labels = append(labels, kind+" "+name)
		a.push(arrival{Request: Request{Req: q}})
	}
	push("list", "1")
	push("list", "2")
	push("acquire", "a")
	push("acquire", "b")
	for _, name := range []string{"b", "c", "d", "e"} {
		push("cancel", name)
	}
	for _, want := range [][]string{
		{"cancel b", "cancel c", "acquire a", "list 1"},
		{"cancel d", "cancel e", "acquire b", "list 2"},
	} {
		var got []string
		a.pop(4, func(q Request) { got = append(got, labels[q.Req.Id]) })
		if !slices.Equal(got, want) {
			t.Fatalf("step admitted %q, want %q", got, want)
		}
	}
}

// The weight of a Locate is the number of replicas, which can exceed the remaining share of its priority.
func TestLocatesLeaveAcquiresTheirShare(t *testing.T) {
	const limit = 2048
	a := admission{env: &env{numReplicas: 700}}
	for range limit {
		a.push(arrival{Request: Request{Req: &nodev1.Request{Op: &nodev1.Request_Locate{Locate: &nodev1.Locate{}}}}})
		a.push(arrival{Request: Request{Req: &nodev1.Request{Op: &nodev1.Request_Acquire{}}}})
	}
	a.pop(limit, func(Request) {})
	if admitted := limit - a.queues[priorityNew].Len(); admitted < limit/4 {
		t.Errorf("a step admitted %d acquires, want at least %d", admitted, limit/4)
	}
}

// TestBacklogShedsOnlyNewAcquires queues more work than a shard has room for. The lease must be
// renewed throughout, and a duplicate of a granted acquire must not be rejected.
func TestBacklogShedsOnlyNewAcquires(t *testing.T) {
	s := newSim(t, 31, 3, 1, func(s *sim) { s.limits = Limits{PendingCommands: 40} })
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 1_000)
	token := c.mustAcquire("held")
	n.w.cfg.Limits.StepRequests, n.w.cfg.Limits.BatchCommands, n.w.cfg.Limits.InflightEntries = 4, 1, 1
	for _, n := range s.nodes {
		n.syncTime = 50 * milli
	}
	names := map[uint64]string{}
	var duplicate uint64
	for i := range 60 {
		for k := 0; k < 5 && i < 20; k++ {
			c.seq++
			name := fmt.Sprint("new/", c.seq)
			names[s.send(n, c.stream, 1, c.acquireReq(c.seq, name, 0))] = name
		}
		if i == 19 {
			duplicate = s.send(n, c.stream, 1, c.acquireReq(1, "held", 0))
		}
		number := c.renew(n)
		s.run(100 * milli)
		if acks.covered[c.stream]+5 < number {
			t.Fatalf("renewal %d sent, only %d acknowledged", number, acks.covered[c.stream])
		}
	}
	if got := s.responses[duplicate][0]; got.GetAcquire().GetGranted().GetToken() != token {
		t.Errorf("duplicate: %v", got)
	}
	shed := 0
	for id, name := range names {
		f := s.responses[id][0].Failure
		if held := len(n.w.Machine(1).Describe(name).Holders) > 0; held != (f == nil) {
			t.Errorf("%s: held %v, failure %v", name, held, f)
		}
		if codes.Code(f.GetCode()) == codes.ResourceExhausted && f.Detail.Reason == reason.ShardOverloaded &&
			f.Detail.RetryAfterMs > 0 {
			shed++
		}
	}
	if shed == 0 || shed == len(names) {
		t.Errorf("%d of %d acquires were shed", shed, len(names))
	}
}

// TestSlowRoundServesEveryAccount checks that no acquire is rejected for the time that it has waited.
func TestSlowRoundServesEveryAccount(t *testing.T) {
	const accounts, acquiresEach = 800, 3
	s := newSim(t, 32, 1, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	c.mustAcquire("held")
	n.w.cfg.Limits.StepRequests = 1
	ids := make([][]uint64, accounts)
	for i := range accounts * acquiresEach {
		q := c.next(fmt.Sprint("new/", i))
		q.Account = fmt.Sprint(i % accounts)
		ids[i%accounts] = append(ids[i%accounts], s.send(n, c.stream, 1, q))
	}
	// The clock jumps, as if the steps had been slow.
	s.run(milli)
	s.now += 600 * milli
	s.run(10 * second)
	for account, sent := range ids {
		denied := func(id uint64) bool { return s.responses[id][0].GetAcquire().GetGranted() == nil }
		if slices.ContainsFunc(sent, denied) {
			t.Fatalf("an acquire of account %d was not granted", account)
		}
	}
}

// A backlog is bounded in bytes for each account, and every request in it gets its response.
func TestBacklogIsBoundedInBytes(t *testing.T) {
	const room = 100
	s := newSim(t, 33, 1, 1, func(s *sim) { s.limits = Limits{QueuedBytes: room * requestOverhead} })
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	n.w.cfg.Limits.StepRequests = 1
	describe := func(account string) uint64 {
		op := &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: "a"}}
		return c.sendAs(n, account, &nodev1.Request{Op: op})
	}
	var ids []uint64
	for range 10 * room {
		ids = append(ids, describe("greedy"))
	}
	modest := describe("modest")
	s.run(5 * second)
	served := 0
	for _, id := range ids {
		if f := s.responses[id][0].Failure; f == nil {
			served++
		} else if f.Detail.LimitName != "queued_requests" || f.Detail.RetryAfterMs == 0 {
			t.Fatalf("got %v, want the limit and a delay", f)
		}
	}
	if f := s.responses[modest][0].Failure; served < room/2 || served > room || f != nil {
		t.Errorf("%d reads were served, want at most %d; the other account got %v", served, room, f)
	}
}

// A missed tick shows that the previous step was long. Later steps grow again.
func TestSlowStepsAdmitLess(t *testing.T) {
	a := newAdmission(&env{cfg: Config{Limits: Limits{StepRequests: 2048}}})
	step := func(ticks int) (admitted int) {
		for a.len() < 4096 {
			a.push(arrival{Request: Request{Req: &nodev1.Request{Op: &nodev1.Request_Release{}}}})
		}
		a.resize(ticks)
		a.pop(a.limit, func(Request) { admitted++ })
		return admitted
	}
	for i, want := range []int{2048, 1024, 512, 256, 128, minStepRequests, minStepRequests} {
		if got := step(min(i+1, 2)); got != want {
			t.Fatalf("step %d admitted %d requests, want %d", i, got, want)
		}
	}
	for range 40 {
		step(1)
	}
	if got := step(0); got != 2048 {
		t.Errorf("a step admits only %d requests after many short steps", got)
	}
}
