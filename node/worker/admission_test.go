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
		a.pop(4, func(q *arrival) (rejected bool) {
			got = append(got, labels[q.Req.Id])
			return false
		})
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
	a.pop(limit, func(*arrival) (rejected bool) { return false })
	if admitted := limit - a.queues[priorityNew].Len(); admitted < limit/4 {
		t.Errorf("a step admitted %d acquires, want at least %d", admitted, limit/4)
	}
}

// TestBacklogShedsOnlyNewAcquires queues several seconds of work. The lease must be
// renewed throughout, and a duplicate of a granted acquire must not be rejected.
func TestBacklogShedsOnlyNewAcquires(t *testing.T) {
	s := newSim(t, 31, 3, 1)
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
		if codes.Code(f.GetCode()) == codes.ResourceExhausted && f.Detail.Reason == reason.Overloaded &&
			f.Detail.RetryAfterMs > 0 {
			shed++
		}
	}
	if shed == 0 || shed == len(names) {
		t.Errorf("%d of %d acquires were shed", shed, len(names))
	}
}

// TestSlowRoundServesEveryAccount makes one round of the accounts' turns take longer than an acquire may wait.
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
		granted := func(id uint64) bool { return s.responses[id][0].GetAcquire().GetGranted() != nil }
		if !slices.ContainsFunc(sent, granted) {
			t.Fatalf("all acquires of account %d were shed", account)
		}
	}
}

// TestLateReadsAreRejected checks that a backlog of reads does not outlast the calls that started them.
func TestLateReadsAreRejected(t *testing.T) {
	s := newSim(t, 33, 1, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	n.w.cfg.Limits.StepRequests = 1
	for range 20_000 {
		locate := &nodev1.Locate{SessionId: c.header().SessionId}
		s.send(n, c.stream, 0, &nodev1.Request{Op: &nodev1.Request_Locate{Locate: locate}})
		s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: "a"}}})
	}
	s.run(5 * second)
	if left := n.w.Backlog(); left > 0 {
		t.Errorf("%d reads are still queued", left)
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
		a.pop(a.limit, func(*arrival) (rejected bool) {
			admitted++
			return false
		})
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
