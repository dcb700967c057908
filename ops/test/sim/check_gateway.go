package sim

import (
	"cmp"
	"fmt"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// chargeCheckInterval is the number of steps between two checks of a gateway's pools, which are slow to sample.
const chargeCheckInterval = 16

// callChecker follows the inputs and outputs of one gateway core. It verifies that each call gets exactly one final
// reply (G2), and is charged until then (G14).
type callChecker struct {
	g       *gateway
	streams map[gwcore.StreamID]*checkedStream
	// calls has the resource of each call without a final reply, and open the number of calls by resource.
	calls map[*gwcore.Call]string
	open  map[string]int64
	steps int
}

type checkedStream struct {
	calls      int
	halfClosed bool
}

func newCallChecker(g *gateway) *callChecker {
	return &callChecker{g: g, streams: map[gwcore.StreamID]*checkedStream{}, calls: map[*gwcore.Call]string{},
		open: map[string]int64{}}
}

func (c *callChecker) violate(format string, args ...any) {
	c.g.w.violate("gateway", fmt.Sprintf("gateway %d: ", c.g.idx+1)+fmt.Sprintf(format, args...))
}

// resourceOf returns the pool to which a call must be charged.
func resourceOf(call *gwcore.Call) string {
	switch call.Request.(type) {
	case *lockv1.KeepAliveRequest:
		return "gateway_renewal_calls"
	case *lockv1.ReleaseRequest, *lockv1.CancelRequest, *lockv1.CloseSessionRequest, *lockv1.ExtendRequest,
		*lockv1.SetMinHoldRequest, *lockv1.ForceReleaseRequest, *lockv1.TakeOverRequest, *lockv1.RevokeSessionRequest:
		return "gateway_upkeep_calls"
	}
	return "gateway_calls"
}

// observe checks the output that the core has produced from a batch of inputs.
func (c *callChecker) observe(batch []gwcore.Input, out *gwcore.Output) {
	for i := range batch {
		c.started(&batch[i])
	}
	for _, s := range out.Streams { // an interim reply precedes the final reply, even if that is undeliverable
		for i := range s.Replies {
			if s.Replies[i].More {
				c.replied(&s.Replies[i])
			}
		}
	}
	for i := range out.Undeliverable {
		c.replied(&out.Undeliverable[i])
	}
	for i := range out.Streams {
		c.sent(&out.Streams[i])
	}
	for i := range batch {
		if batch[i].Kind == gwcore.StreamClosed {
			delete(c.streams, batch[i].Stream)
		}
	}
	for _, r := range out.Undeliverable {
		if c.streams[r.Call.State.(*gwStream).id] != nil {
			c.violate("the reply to %v was not sent on its open stream", r.Call.Request)
		}
	}
	for _, frame := range out.Nodes {
		for _, q := range frame.Requests {
			header := cmp.Or(q.GetAcquire().GetHeader(), q.GetRelease().GetHeader(), q.GetCancel().GetHeader())
			if q.Account == "" || header.GetClient() != "" && q.Account != header.Client {
				c.violate("%v is not charged to its client", q)
			}
		}
	}
	c.steps++
	if c.steps%chargeCheckInterval == 0 {
		c.checkCharges()
	}
}

func (c *callChecker) started(in *gwcore.Input) {
	if in.Kind == gwcore.StreamOpened {
		c.streams[in.Stream] = new(checkedStream)
	}
	st := c.streams[in.Stream]
	if st == nil {
		st = new(checkedStream)
	}
	st.halfClosed = st.halfClosed || in.Last
	for _, call := range in.Calls {
		if !call.Abort {
			st.calls++
			c.calls[call] = resourceOf(call)
			c.open[resourceOf(call)]++
		}
	}
}

func (c *callChecker) sent(s *gwcore.StreamSend) {
	st := c.streams[s.Stream]
	if st == nil {
		c.violate("stream %d got a frame after its end: %+v", s.Stream, *s)
		return
	}
	for i := range s.Replies {
		if s.Replies[i].Call.State.(*gwStream).id != s.Stream {
			c.violate("stream %d got the reply to another stream's %v", s.Stream, s.Replies[i].Call.Request)
		}
		if !s.Replies[i].More {
			c.replied(&s.Replies[i])
		}
	}
	if s.End {
		delete(c.streams, s.Stream)
		if s.Failure == nil && (st.calls > 0 || !st.halfClosed) {
			c.violate("stream %d ended with OK before its client had finished", s.Stream)
		}
	}
}

func (c *callChecker) replied(r *gwcore.Reply) {
	resource, open := c.calls[r.Call]
	acquire, _ := r.Call.Request.(*lockv1.AcquireRequest)
	result, _ := r.Response.(*lockv1.AcquireResponse)
	switch cause := reason.Of(r.Failure); {
	case !open:
		c.violate("%v got a reply after its final reply: %v %v", r.Call.Request, r.Response, r.Failure)
	case (r.Response == nil) == (r.Failure == nil), r.More && (!acquire.GetPoll() || !result.GetQueued()),
		cause == reason.Internal, cause == reason.Unimplemented, cause == reason.Protocol:
		c.violate("%v got an invalid reply: %v %v", r.Call.Request, r.Response, r.Failure)
	case !r.More:
		delete(c.calls, r.Call)
		c.open[resource]--
		if st := c.streams[r.Call.State.(*gwStream).id]; st != nil {
			st.calls--
		}
	}
}

// resources returns the current use of the gateway's pools.
func (c *callChecker) resources() []share.Sample {
	samples := c.g.core.SampleResources()
	if slices.ContainsFunc(samples, func(s share.Sample) bool { return s.Denials > 0 }) {
		return c.g.core.SampleResources() // the first samples may have the use at the time of a denial
	}
	return samples
}

// checkCharges compares the use of each pool with its capacity, and with the open calls. A charge can outlive its call.
func (c *callChecker) checkCharges() {
	stats := c.g.core.Stats()
	if stats.Calls != len(c.calls) || stats.Streams > len(c.streams) {
		c.violate("%d calls and %d streams are open, but the core has %+v", len(c.calls), len(c.streams), stats)
	}
	resources, charged := c.resources(), map[string]int64{}
	for _, s := range resources {
		charged[s.Resource] = s.Used
	}
	charged["gateway_calls"] += charged["gateway_repeat_calls"] // an acquire can be in either pool (G16)
	for _, s := range resources {
		limit := s.Capacity
		if s.Resource == "gateway_calls" { // a background cancel cannot be rejected
			limit += int64(stats.Outstanding + stats.Unrouted + stats.Timers)
		}
		if charged[s.Resource] < c.open[s.Resource] || s.Used > limit {
			c.violate("%d open calls are charged as %+v", c.open[s.Resource], s)
		}
	}
}

// remainder describes the charges and table entries that the core has, or returns "".
func (c *callChecker) remainder() string {
	for _, s := range c.resources() {
		if s.Used != 0 {
			return fmt.Sprintf("has not refunded %+v", s)
		}
	}
	s := c.g.core.Stats()
	s.Timers, s.Nodes = max(s.Timers-min(s.Nodes, 1), 0), 0 // the health check remains
	if sessions, _ := c.g.core.Sessions(); s != (gwcore.Stats{}) || sessions+len(c.calls) > 0 {
		return fmt.Sprintf("has %d sessions, %d calls without a reply, and %+v", sessions, len(c.calls), s)
	}
	return ""
}

// checkGatewaysEmpty requires the gateways to be empty once every client has gone. Their clocks first jump past all
// timeouts, such as the time for which a session counts, which is faster than simulating the time.
func (fc *finalChecker) checkGatewaysEmpty() {
	w := fc.w
	if len(w.problems) > 0 {
		return
	}
	for _, g := range w.gws {
		if g.core != nil {
			g.started -= hour
			g.wake()
		}
	}
	remainder := func() string {
		for _, g := range w.gws {
			if g.core != nil && g.checker.remainder() != "" {
				return fmt.Sprintf("gateway %d %s", g.idx+1, g.checker.remainder())
			}
		}
		return ""
	}
	for end := w.now + 10*second; remainder() != "" && w.now < end && len(w.problems) == 0; {
		w.Run(100 * ms)
	}
	if text := remainder(); text != "" {
		w.violateIfFirst("gateway", "at the end, "+text)
	}
}
