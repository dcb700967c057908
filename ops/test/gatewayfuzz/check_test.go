package gatewayfuzz

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

type hold struct {
	name  string
	token uint64
}

// entitled reports whether the client may act as the holder now.
func (w *world) entitled(a *acquire) bool {
	return w.now < a.leaseEnd && !a.givenUp && !a.forced && !a.sess.ended
}

// granted records a grant or a renewal, and checks mutual exclusion.
func (w *world) granted(a *acquire, token uint64, leaseEnd time.Duration) {
	if a.token != token {
		a.leaseEnd, a.grantedAt = 0, w.steps
	}
	a.token, a.leaseEnd = token, max(a.leaseEnd, leaseEnd)
	w.grants++
	for _, b := range w.acquires {
		shared := a.mode == lockv1.Mode_MODE_SHARED && b.mode == lockv1.Mode_MODE_SHARED
		if b != a && b.name == a.name && (b.token == token || !shared && w.entitled(a) && w.entitled(b)) {
			w.t.Fatalf("at %v, these acquires conflict:\n%+v\n%+v", w.now, *a, *b)
		}
	}
}

// void records the promise that an acquire holds nothing.
func (w *world) void(a *acquire) {
	if a.voidSince == 0 {
		a.voidSince = w.steps
	}
}

// ended records the promise that a hold has ended.
func (w *world) ended(name string, token uint64) {
	if h := (hold{name, token}); w.endedAt[h] == 0 {
		w.endedAt[h] = w.steps
	}
}

// checkExists checks that a hold which a call has found had not ended before that call.
func (w *world) checkExists(h hold, cl *call) {
	if step := w.endedAt[h]; step != 0 && step < cl.step {
		w.t.Fatalf("%T found the hold %v, which ended in step %d", cl.request, h, step)
	}
}

// checkRead checks that the response to a Describe shows no orphans.
func (w *world) checkRead(response any, cl *call) {
	d := response.(*lockv1.DescribeResponse)
	w.versions[d.Name] = d.Version
	for _, h := range d.Holders {
		w.checkExists(hold{d.Name, h.Token}, cl)
		id, _ := strconv.Atoi(h.Value)
		if a := w.acquires[id-1]; a.voidSince != 0 && a.voidSince < cl.step {
			w.t.Fatalf("%v is an orphan of %+v", h, *a)
		}
	}
}

func (w *world) checkResult(r *core.CallResult) {
	cl := w.calls[r.Call]
	if cl.done || (r.Response == nil) == (r.Failure == nil) {
		w.t.Fatalf("%T got a second or an invalid result: %+v", cl.request, *r)
	}
	if cause := reason.Of(r.Failure); cause == reason.Internal || cause == reason.Unimplemented ||
		cause == reason.InvalidField {
		w.t.Fatalf("%T: %v", cl.request, r.Failure)
	}
	if cl.done = true; strings.HasSuffix(r.Failure.GetDetail().GetLimitName(), "calls") {
		w.checkRejection(cl, "gateway_"+r.Failure.Detail.LimitName)
	}
	if cl.then != nil {
		cl.then(r.Response, cl)
	}
}

// checkRejection checks that a call is not rejected because of other callers while a resource has room.
func (w *world) checkRejection(rejected *call, resource string) {
	w.rejections++
	for _, cl := range w.calls {
		if cl != rejected && cl.c.caller == rejected.c.caller && (!cl.done || outlives(cl.request)) {
			return
		}
	}
	for _, s := range w.resources() {
		if s.Resource == resource && s.Used < s.Capacity {
			w.t.Fatalf("%T of idle caller %s was rejected by %+v", rejected.request, rejected.c.caller, s)
		}
	}
}

// outlives reports whether a call's charge may outlive its response.
func outlives(request any) bool {
	switch request.(type) {
	case *lockv1.AcquireRequest, *lockv1.CancelRequest, *lockv1.CloseSessionRequest, *lockv1.RevokeSessionRequest:
		return true
	}
	return false
}

func (w *world) checkFrame(f *core.StreamSend) {
	st := w.streams[f.Stream]
	if st.ended {
		w.t.Fatalf("stream %d got a frame after its end: %+v", st.id, *f)
	}
	for _, e := range f.Events {
		w.checkEvent(st, e)
	}
	if !f.End {
		return
	}
	if st.ended = true; st.c.stream == st {
		st.c.stream = nil
	}
	if f.Failure == nil && !st.closing && st.pending() {
		w.t.Fatalf("stream %d ended with OK before its operations: %v, %v", st.id, st.acquires, st.upkeep)
	}
}

func (w *world) checkEvent(st *stream, event *lockv1.SessionEvent) {
	switch e := event.Event.(type) {
	case *lockv1.SessionEvent_Opened:
		st.sess.token = e.Opened.SessionId
	case *lockv1.SessionEvent_Waiting:
		st.sess.learn(e.Waiting.Shard, e.Waiting.Registration, 0)
	case *lockv1.SessionEvent_Inventory:
		st.sess.learn(e.Inventory.Shard, e.Inventory.Registration, e.Inventory.Epoch)
	case *lockv1.SessionEvent_RegistrationEnded:
		st.sess.known[e.RegistrationEnded.Shard-1] = nil
	case *lockv1.SessionEvent_Granted:
		a := w.acquireEnded(st, e.Granted.Seq, event)
		st.sess.learn(e.Granted.Shard, e.Granted.Registration, e.Granted.Epoch)
		w.granted(a, e.Granted.Token, a.sentAt+millis(e.Granted.LeaseMs))
	case *lockv1.SessionEvent_Ended:
		a := w.acquireEnded(st, e.Ended.Seq, event)
		if e.Ended.Reason == nodev1.EndReason_END_REASON_BUSY ||
			codes.Code(e.Ended.Failure.GetCode()) == codes.ResourceExhausted {
			w.void(a)
		}
	case *lockv1.SessionEvent_Cancelled:
		seq := e.Cancelled.Seq
		if w.upkeepEnded(st, upkeepKey{"cancel", seq}); e.Cancelled.Failure == nil {
			if w.void(w.acquires[seq-1]); st.acquires[seq] {
				st.acquires[seq] = false
			}
		}
	case *lockv1.SessionEvent_Released:
		if w.upkeepEnded(st, upkeepKey{"release", e.Released.Seq}); e.Released.Failure == nil {
			w.void(w.acquires[e.Released.Seq-1])
		}
	case *lockv1.SessionEvent_Fast:
		w.upkeepEnded(st, upkeepKey{"fast", 0})
	}
}

func (s *session) learn(shard uint32, registration, epoch uint64) {
	s.known[shard-1] = &nodev1.ListedTag{Shard: shard, Registration: registration, Epoch: epoch}
}

func (w *world) acquireEnded(st *stream, seq uint64, e *lockv1.SessionEvent) *acquire {
	if _, ok := st.acquires[seq]; !ok {
		w.t.Fatalf("stream %d got a second result: %v", st.id, e)
	}
	delete(st.acquires, seq)
	return w.acquires[seq-1]
}

func (w *world) upkeepEnded(st *stream, key upkeepKey) {
	if st.upkeep[key]--; st.upkeep[key] < 0 {
		w.t.Fatalf("stream %d got a second result for %v", st.id, key)
	} else if st.upkeep[key] == 0 {
		delete(st.upkeep, key)
	}
}

// pending reports whether the stream still awaits the result of an operation.
func (st *stream) pending() bool {
	for _, required := range st.acquires {
		if required {
			return true
		}
	}
	return len(st.upkeep) > 0
}

func (w *world) checkRequest(q *nodev1.Request) {
	if q.Account == "" {
		w.t.Fatalf("%v has no account", q)
	}
	for _, c := range w.clients {
		client := cmp.Or(q.GetRegister().GetClient(), q.GetAcquire().GetHeader().GetClient())
		if client == c.name && q.Account != c.account() {
			w.t.Fatalf("%v is not charged to %s", q, c.account())
		}
	}
}

// resources returns the current use of the gateway's resources.
func (w *world) resources() []share.Sample {
	samples := w.core.SampleResources()
	if slices.ContainsFunc(samples, func(s share.Sample) bool { return s.Denials > 0 }) {
		return w.core.SampleResources() // the first ones may have the use at the time of a denial
	}
	return samples
}

// checkBounds compares the use of the gateway's resources with their limits, and with what the clients have open.
func (w *world) checkBounds() {
	used := map[string]int{}
	for _, s := range w.resources() {
		// The cancel of an undelivered grant cannot be rejected.
		if used[s.Resource] = int(s.Used); s.Used < 0 || s.Used > s.Capacity+int64(w.undelivered) {
			w.t.Fatalf("out of bounds: %+v", s)
		}
	}
	streams, acquires := 0, 0
	for _, st := range w.streams {
		if !st.ended {
			streams, acquires = streams+1, acquires+len(st.acquires)
		}
	}
	if streams != used["gateway_streams"] || w.openCalls() > used["gateway_calls"]+used["gateway_upkeep_calls"] ||
		acquires < used["gateway_ops"] && !w.anyClosing() {
		w.t.Fatalf("%d streams, %d calls and %d acquires are charged as %v", streams, w.openCalls(), acquires, used)
	}
}

func (w *world) anyClosing() bool {
	for _, st := range w.streams {
		if st.closing && !st.ended {
			return true
		}
	}
	return false
}

func (w *world) openCalls() (n int) {
	for _, cl := range w.calls {
		if !cl.done {
			n++
		}
	}
	return n
}

// busy reports whether a client awaits a response, or the gateway has work left.
func (w *world) busy() bool {
	for _, st := range w.streams {
		if !st.ended && (st.closing || st.pending()) {
			return true
		}
	}
	s := w.core.Stats()
	return w.openCalls()+s.Outstanding+s.Unrouted+s.Locates > 0 || w.migration.active
}

// finish ends all faults, and checks that every request completes and that nothing leaks.
func (w *world) finish() {
	for rounds := 0; rounds == 0 || w.busy(); rounds++ {
		if rounds == 100 {
			w.t.Fatalf("still busy long after the last fault: %d calls, %+v", w.openCalls(), w.core.Stats())
		}
		w.wait(300 * time.Millisecond)
		w.migration.advance(false)
		w.repair()
	}
	for _, a := range w.acquires {
		if a.abandoned && w.now-a.sentAt < time.Minute { // the gateway stops retrying a cancel after that (G8)
			w.void(a)
		}
	}
	for _, name := range names {
		if slices.ContainsFunc(w.acquires, func(a *acquire) bool { return a.name == name && a.voidSince != 0 }) {
			w.call(&client{caller: "checker"}, &lockv1.DescribeRequest{Name: name}, w.checkRead)
			w.deliver()
		}
	}
	for _, st := range w.streams {
		st.ended = true
		w.step(core.Input{Kind: core.StreamClosed, Stream: st.id})
	}
	for range 2 { // the last retry of a background cancel can start a backoff
		w.now += time.Hour
		w.step(core.Input{Kind: core.Tick})
	}
	for _, s := range w.resources() {
		if s.Used != 0 {
			w.t.Fatalf("leak: %+v", s)
		}
	}
	s := w.core.Stats()
	if s.Timers, s.Nodes = max(s.Timers-s.Nodes, 0), 0; s != (core.Stats{}) || w.openCalls() > 0 {
		w.t.Fatalf("leak: %d calls, %+v", w.openCalls(), s)
	}
}
