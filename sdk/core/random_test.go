package core

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

var seeds = flag.Uint64("seeds", 100, "the number of seeds for each random test")

// A randomRun is a world with a random application and random faults.
type randomRun struct {
	*world
	locks  []*lock // all that the application has not ended
	forced map[uint64]bool
}

func pick[T any](r *randomRun, choices ...T) T { return choices[r.rand.IntN(len(choices))] }

func (r *randomRun) upTo(d time.Duration) time.Duration {
	return time.Duration(r.rand.Int64N(int64(d)))
}

func newRandomRun(t *testing.T, seed uint64) *randomRun {
	r := &randomRun{world: newWorld(t, 1+int(seed%5)), forced: map[uint64]bool{}}
	r.rand = rand.New(rand.NewPCG(seed, 0))
	r.intercept = r.disturb
	return r
}

// disturb drops, rejects, delays or duplicates some calls.
func (r *randomRun) disturb(req *request) (taken bool) {
	if isOpen(req) {
		return false
	}
	switch r.rand.IntN(40) {
	case 0:
	case 1:
		r.fail(req, pick(r, overloaded, noLeader))
	case 2:
		r.at(r.now+r.upTo(ttl), func() { r.serve(req) })
	case 3: // the call takes effect although it has failed
		r.fail(req, noLeader)
		r.at(r.now+r.upTo(ttl), func() { r.serve(req) })
	case 4:
		r.at(r.now+r.upTo(2*ttl), func() { r.serve(req) })
		return false
	default:
		return false
	}
	return true
}

func (r *randomRun) name() string { return fmt.Sprint(r.rand.IntN(12)) }

// act lets the application start or end an acquire.
func (r *randomRun) act() {
	if r.now < r.pausedUntil {
		return
	}
	if len(r.locks) > r.rand.IntN(20) {
		r.end(r.rand.IntN(len(r.locks)))
		return
	}
	r.locks = append(r.locks, r.acquire(Request{
		Name: r.name(), Mode: pick(r, lockv1.Mode_MODE_EXCLUSIVE, lockv1.Mode_MODE_SHARED),
		Wait: pick(r, true, false), Warn: pick(r, true, false),
		Options: delays(pick(r, 0, 0, time.Second), 0),
		MaxHold: pick(r, 0, 0, 0, ttl), MaxSuspend: pick(r, 0, ttl/2, 3*ttl),
	}))
}

func (r *randomRun) end(i int) {
	if l := r.locks[i]; l.token != 0 {
		r.release(l)
	} else {
		r.cancel(l)
	}
	r.locks = slices.Delete(r.locks, i, i+1)
}

func (r *randomRun) injectFault() {
	e := pick(r, r.endpoints...)
	switch r.rand.IntN(10) {
	case 0:
		r.refuse(refused, e)
	case 1:
		r.silence(e)
	case 2:
		lost := uint32(1 + r.rand.IntN(shards))
		e.reaches = func(shard uint32) bool { return shard != lost }
	case 3:
		e.delay = 1 + r.upTo(pick(r, tickInterval, 2*time.Second))
	case 4:
		r.pausedUntil = max(r.pausedUntil, r.now+r.upTo(pick(r, time.Second, time.Second, 2*ttl)))
	case 5, 6:
		r.model.Move(r.name(), r.now)
	case 7:
		name := r.name()
		for _, h := range r.model.Describe(name).Holders {
			r.forced[h.Token] = true
		}
		r.model.Force(name, r.now)
	default:
		r.heal()
	}
}

func (r *randomRun) runWithFaults() {
	for range 500 {
		r.run(r.upTo(ttl / 20))
		r.act()
		if r.rand.IntN(8) == 0 {
			r.injectFault()
		}
	}
}

// checkHolds checks that the application relies on no hold beyond its lease at the service, and learns of each loss.
func (r *randomRun) checkHolds() {
	for _, l := range r.locks {
		if !l.held {
			continue
		}
		end, _ := r.model.Lease(l.name, l.token)
		if deadline := r.deadline(l); deadline <= r.now || deadline > end && !r.forced[l.token] {
			r.Fatalf("%q has %v left, and %v at the service: %+v", l.name, deadline-r.now, end-r.now, l.results)
		}
	}
}

// checkSeqs checks that no seq was used for two locks (K5).
func (r *randomRun) checkSeqs() {
	names := map[uint64]string{}
	for _, req := range r.sent(isAcquire) {
		a := req.GetAcquire()
		if name, used := names[a.Seq]; used && name != a.Name {
			r.Fatalf("seq %d was used for %q and %q", a.Seq, name, a.Name)
		}
		names[a.Seq] = a.Name
	}
}

// drain ends the faults. It releases each hold, so that every wait must be granted.
func (r *randomRun) drain() {
	r.heal()
	for _, e := range r.endpoints {
		e.delay = time.Millisecond
	}
	r.intercept, r.pausedUntil = nil, 0
	ended := func(l *lock) bool {
		return l.token != 0 || len(l.reported(ResultBusy))+len(l.reported(ResultFailed)) > 0
	}
	for len(r.locks) > 0 {
		r.await("a pending acquire", time.Minute, func() bool { return slices.ContainsFunc(r.locks, ended) })
		r.end(slices.IndexFunc(r.locks, ended))
	}
}

func TestRandomFaults(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := newRandomRun(t, seed)
			r.afterStep = r.checkHolds
			r.runWithFaults()
			r.drain()
			r.run(time.Minute)
			r.checkSeqs()
			r.requireIdle()
			if r.closed || r.model.Len() != 0 || len(r.s.leases.tagged) != 0 {
				t.Errorf("closed %v with %d tags; the service has:\n%v", r.closed, len(r.s.leases.tagged), r.model)
			}
		})
	}
}

// K8.
func TestOutputIsDeterministic(t *testing.T) {
	for seed := range uint64(5) {
		a, b := newRandomRun(t, seed), newRandomRun(t, seed)
		a.runWithFaults()
		b.runWithFaults()
		equal := func(a, b *request) bool {
			return a.sentAt == b.sentAt && a.stream.Dial == b.stream.Dial && proto.Equal(a.Call, b.Call)
		}
		if !slices.EqualFunc(a.requests, b.requests, equal) {
			t.Errorf("two runs of seed %d sent different requests", seed)
		}
	}
}

// hostileReply returns a reply of any type, with values that are extreme or belong to other replies.
func (r *randomRun) hostileReply(id uint64) *lockv1.Reply {
	number := func() uint64 { return pick(r, 0, 1, r.rand.Uint64N(r.s.acquires.lastSeq+2), 10_000, math.MaxUint64) }
	tag := func() string { return pick(r, r.s.leases.all()...).tag }
	reply := &lockv1.Reply{Id: id, More: r.rand.IntN(4) == 0}
	switch r.rand.IntN(5) {
	case 0:
		f := rejection(codes.Code(r.rand.IntN(18)), pick(r, "", reason.Overloaded, reason.LimitReached,
			reason.QuotaExceeded, reason.HoldEnded, reason.Cancelled, reason.TokenNotCurrent), 0)
		f.Detail.RetryAfterMs = number()
		reply.Result = &lockv1.Reply_Failure{Failure: pick(r, f, f, &lockv1.Failure{Code: f.Code})}
	case 1, 2:
		reply.Result = &lockv1.Reply_Acquire{Acquire: &lockv1.AcquireResponse{
			Granted: pick(r, true, false), Queued: pick(r, true, false),
			Token: number(), LeaseForMs: number(), Tag: tag(),
		}}
	case 3:
		status := &lockv1.HoldStatus{State: lockv1.HoldState(r.rand.IntN(5)), Tag: tag()}
		reply.Result = &lockv1.Reply_KeepAlive{KeepAlive: &lockv1.KeepAliveResponse{
			LeaseForMs: number(), RenewedTags: []string{tag(), "unknown"}, Holds: []*lockv1.HoldStatus{status, status},
			ChangedTags: []*lockv1.ChangedTag{{Tag: tag(), NextTag: tag(), Affected: []uint64{number()}}},
			Orphans:     []*lockv1.Orphan{{Name: r.name(), Seq: number()}},
		}}
	}
	return reply
}

// A gateway that violates the protocol can cost locks, but causes no panic and no leak.
func TestHostileReplies(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := newRandomRun(t, seed)
			r.rewrite = func(f *lockv1.StreamResponse) {
				for len(f.Replies) > 0 && r.rand.IntN(4) == 0 {
					f.Replies = slices.Insert(f.Replies, 0, r.hostileReply(f.Replies[0].Id))
				}
			}
			r.runWithFaults()
			r.rewrite = nil
			for len(r.locks) > 0 {
				r.end(0)
			}
			r.drain()
			r.run(3 * maxRetryHint)
			r.requireIdle()
		})
	}
}
