package gatewayfuzz

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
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
		id, _ := strconv.Atoi(h.Options.GetValue())
		if a := w.acquires[id-1]; a.voidSince != 0 && a.voidSince < cl.step {
			w.t.Fatalf("%v is an orphan of %+v", h, *a)
		}
	}
}

// checkResult handles the final response of a call.
func (w *world) checkResult(cl *call, response any, f *lockv1.Failure) {
	if cl.done || (response == nil) == (f == nil) {
		w.t.Fatalf("%T got a second or an invalid result: %v, %v", cl.request, response, f)
	}
	if cause := reason.Of(f); cause == reason.Internal || cause == reason.Unimplemented ||
		cause == reason.InvalidField {
		w.t.Fatalf("%T: %v", cl.request, f)
	}
	cl.done, cl.failure = true, f
	if limit := f.GetDetail().GetLimitName(); strings.HasSuffix(limit, "calls") || strings.HasSuffix(limit, "ops") {
		w.checkRejection(cl, "gateway_"+limit)
	}
	if cl.then != nil {
		cl.then(response, cl)
	}
}

// checkRejection checks that a call is not rejected because of other callers while a resource has room.
func (w *world) checkRejection(rejected *call, resource string) {
	w.rejections++
	for _, st := range w.streams { // a stream beyond the limit is charged as a call
		if st.c.caller == rejected.c.caller && !st.ended && strings.HasSuffix(resource, "calls") {
			return
		}
	}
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

func (w *world) checkRequest(q *nodev1.Request) {
	if q.Account == "" {
		w.t.Fatalf("%v has no account", q)
	}
	header := cmp.Or(q.GetAcquire().GetHeader(), q.GetRelease().GetHeader(), q.GetCancel().GetHeader())
	for _, c := range w.clients {
		if header.GetClient() == c.name && q.Account != c.account() {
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
		used[s.Resource] = int(s.Used)
		if s.Used < 0 || s.Used > s.Capacity+int64(w.undelivered) {
			w.t.Fatalf("out of bounds: %+v", s)
		}
	}
	open := map[string]int{}
	for _, st := range w.streams {
		if !st.ended {
			open["streams"]++
		}
	}
	for _, cl := range w.calls {
		if !cl.done {
			open[cl.resource()]++
		}
	}
	for _, resource := range []string{"ops", "upkeep_ops", "renewal_ops"} {
		if open[resource] != used["gateway_"+resource] {
			w.t.Fatalf("%v are charged as %v", open, used)
		}
	}
	// These charges can outlive their calls. A stream beyond the limit is charged as a call.
	overLimit := open["streams"] - used["gateway_streams"]
	if overLimit < 0 ||
		open["calls"]+overLimit > used["gateway_calls"]+used["gateway_upkeep_calls"]+used["gateway_renewal_calls"] ||
		open["fast_ops"] > used["gateway_fast_ops"]+used["gateway_upkeep_fast_ops"] {
		w.t.Fatalf("%v are charged as %v", open, used)
	}
}

// resource returns the kind of resource to which the call must be charged.
func (cl *call) resource() string {
	if cl.stream != nil {
		switch cl.request.(type) {
		case *lockv1.AcquireRequest:
			return "ops"
		case *lockv1.ReleaseRequest, *lockv1.CancelRequest:
			return "upkeep_ops"
		case *lockv1.KeepAliveRequest:
			return "renewal_ops"
		case *lockv1.FastOp:
			return "fast_ops"
		}
	}
	return "calls"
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
		if st.halfClosed && !st.ended {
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
		w.closeStream(st)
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
	s.Timers, s.Nodes = max(s.Timers-min(s.Nodes, 1), 0), 0 // the health check remains
	if s != (core.Stats{}) || w.openCalls() > 0 {
		w.t.Fatalf("leak: %d calls, %+v", w.openCalls(), s)
	}
}
