package sim

import (
	"cmp"
	"slices"
	"strings"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/inbox"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// transport carries the replies of one stream to its client.
type transport interface {
	send(*lockv1.StreamResponse)
	// end closes the stream with a failure, or with endOK.
	end(*lockv1.Failure)
}

// endOK marks the end of a stream with status OK.
var endOK = &lockv1.Failure{}

// halfClose is the frame with which a client announces that it will start no further call.
type halfClose struct{}

// gwStream is a client's stream at a gateway. A unary request is a stream of one call.
type gwStream struct {
	g         *gateway
	core      *gwcore.Core // identifies the gateway's incarnation
	id        gwcore.StreamID
	client    *proc
	transport transport
	reader    *gwcore.Reader
	opened    bool // the core has been told of the stream
	ofSDK     bool
	sender    inbox.Sender
	unread    []gwcore.Input // these wait in the connection while the sender is blocked
}

func (g *gateway) newStream(client *proc, t transport) *gwStream {
	g.lastID++
	st := &gwStream{g: g, core: g.core, id: gwcore.StreamID(g.lastID), client: client, transport: t,
		reader: gwcore.NewReader(g.w.codec, client.name, 0)}
	g.streams[st.id] = st
	return st
}

// open reports whether the stream has neither ended nor outlived its gateway's process.
func (st *gwStream) open() bool { return st.g.streams[st.id] == st }

// receive passes the calls of a frame through the policies to the core. deadline is 0 if the calls have none.
func (st *gwStream) receive(frame []*lockv1.Call, deadline gwcore.Time, last bool) {
	if !st.open() {
		return
	}
	var calls []*gwcore.Call
	for _, m := range frame {
		c := &gwcore.Call{ID: m.Id, Abort: m.Abort, FailFast: m.FailFast, Request: m.Message(), Deadline: deadline}
		if _, isList := c.Request.(*lockv1.ListRequest); isList {
			c.Blocking = st.g.w.chance(0.5) // the rest test the abort of a listing
		}
		if f := st.applyQuota(c); f != nil {
			rejection := encodeReply(&gwcore.Reply{Call: c, Failure: f})
			st.transport.send(&lockv1.StreamResponse{Replies: []*lockv1.Reply{rejection}})
		} else {
			calls = append(calls, c)
		}
	}
	st.post(calls, last)
}

func (st *gwStream) post(calls []*gwcore.Call, last bool) {
	for _, c := range calls {
		c.State = st
		st.reader.Prepare(c)
	}
	in := gwcore.Input{Kind: gwcore.StreamFrame, Stream: st.id, Caller: st.client.name, Calls: calls, Last: last}
	if !st.opened {
		in.Kind, st.opened = gwcore.StreamOpened, true
	}
	if in.Kind == gwcore.StreamOpened && !last {
		st.g.post(in)
		return
	}
	st.unread = append(st.unread, in)
	st.read()
}

// read moves the stream's inputs to the inbox, until its account has no more room there.
func (st *gwStream) read() {
	g := st.g
	for len(st.unread) > 0 && !st.sender.Blocked() {
		for _, c := range g.inbox.Post(&st.sender, st.unread[0], g.now()) {
			if !c.Abort {
				reply := gwcore.Reply{Call: c, Failure: c.Overloaded()}
				g.toClient(&gwcore.StreamSend{Stream: st.id, Replies: []gwcore.Reply{reply}})
			}
		}
		st.unread = st.unread[1:]
		if st.sender.Blocked() {
			st.sender.OnUnblocked(func() { g.p.later(0, st.read) })
		}
		g.wake()
	}
}

// applyQuota stands in for the quotas. It finds calls over quota at random, which must break no promise. It returns the
// rejection of a call that the core must not see.
//
// The real quotas always admit the renewals of an SDK (TestRenewalsOfLateSessionPass). Rejecting them here tests
// pushback, but is a failure of the gateway, so it is omitted from the runs that inject one failure at a time. It is
// also omitted for scripts, which do not repeat a renewal.
func (st *gwStream) applyQuota(c *gwcore.Call) *lockv1.Failure {
	w := st.g.w
	if w.cfg.OverQuota == 0 {
		return nil
	}
	limited, mayConcernHold := false, false
	switch r := c.Request.(type) {
	case *lockv1.AcquireRequest:
		limited, mayConcernHold = true, r.Tier != lockv1.Tier_TIER_FAST
	case *lockv1.CancelRequest, *lockv1.ReleaseRequest:
		limited, mayConcernHold = true, true
	case *lockv1.KeepAliveRequest:
		limited = st.ofSDK && (w.cfg.Faults == nil || len(w.cfg.Faults.Single) == 0)
	}
	if !limited || !w.chance(w.cfg.OverQuota) || w.sparesLocalAcquire(c.Request) {
		return nil
	}
	w.availability.disturbedAt = w.now // the client backs off
	f := quota.Exceeded(quota.Subject{Scope: quota.Client}, quota.Limits{}, quota.Rate, 20*ms)
	if !mayConcernHold {
		return f
	}
	c.OverQuota = f
	return nil
}

// sparesLocalAcquire counts a quota's rejection of an acquire of acquireLocalNames, and reports whether that acquire
// has had enough rejections. The client's backoff after many more would exceed the check's time limit, whatever
// the regions do.
func (w *World) sparesLocalAcquire(request any) bool {
	const maxRejections = 3
	r, ok := request.(*lockv1.AcquireRequest)
	if !ok || !strings.Contains(r.Name, "own/") {
		return false
	}
	if w.localRejections == nil {
		w.localRejections = map[string]int{}
	}
	w.localRejections[r.Name]++
	return w.localRejections[r.Name] > maxRejections
}

// abort abandons a call.
func (st *gwStream) abort(id uint64) { st.receive([]*lockv1.Call{{Id: id, Abort: true}}, 0, false) }

// close reports that the stream's connection has ended.
func (st *gwStream) close() {
	if st.open() {
		delete(st.g.streams, st.id)
		st.unread = append(st.unread, gwcore.Input{Kind: gwcore.StreamClosed, Stream: st.id, Caller: st.client.name})
		st.read()
	}
}

func (g *gateway) toClient(s *gwcore.StreamSend) {
	st := g.streams[s.Stream]
	if st == nil {
		for _, r := range s.Replies {
			g.undelivered(r)
		}
		return
	}
	f := &lockv1.StreamResponse{Renew: slices.Clone(s.Renew), Window: s.Window}
	for i := range s.Replies {
		r := &s.Replies[i]
		if round, ok := st.transport.(limitsRound); ok {
			round.receive(r)
			continue
		}
		if revoked, ok := r.Response.(*lockv1.RevokeSessionResponse); ok && len(revoked.UnreachableShards) > 0 {
			g.w.forces.watchRevocation(g, r.Call.Request.(*lockv1.RevokeSessionRequest).Id, revoked.UnreachableShards)
		}
		if u, ok := st.transport.(*unaryRequest); ok {
			u.reply = *r
		}
		if g.w.onReply != nil {
			g.w.onReply(r)
		}
		st.observeRefusal(r.Failure)
		f.Replies = append(f.Replies, encodeReply(r))
	}
	if g.w.cfg.Encode {
		f = clone(f)
	}
	if len(f.Replies)+len(f.Renew) > 0 {
		st.transport.send(f)
	}
	if s.End {
		delete(g.streams, st.id)
		st.observeRefusal(s.Failure)
		st.transport.end(cmp.Or(s.Failure, endOK))
	}
}

func encodeReply(r *gwcore.Reply) *lockv1.Reply {
	result := r.Response
	if r.Failure != nil {
		result = r.Failure
	}
	m := lockv1.NewReply(result)
	m.Id, m.More = r.Call.ID, r.More
	return m
}

// undelivered reports a reply that could not be written.
func (g *gateway) undelivered(r gwcore.Reply) {
	if r.NeedsUndo() {
		g.w.cover(pathUndeliveredGrant)
		g.post(gwcore.Input{Kind: gwcore.CallUndelivered, Reply: new(r)})
	}
}

// observeRefusal records a failure that one of Config.SmallGateway's limits has caused.
func (st *gwStream) observeRefusal(f *lockv1.Failure) {
	if f == nil || !st.g.isSmall() {
		return
	}
	switch limit := f.Detail.GetLimitName(); {
	case limit == "calls" && codes.Code(f.Code) == codes.Unavailable:
		return // the failure concerns one acquire, so the client's other calls must still make progress
	case limit == "streams":
		st.g.w.cover(pathStreamOverLimit)
	case limit == "calls", limit == "upkeep_calls", limit == "renewal_calls":
		st.g.w.cover(pathCallOverLimit)
	case reason.Of(f) == reason.Overloaded && strings.Contains(f.Message, "this gateway's limit"):
		st.g.w.cover(pathSessionOverLimit)
	default:
		return
	}
	st.g.w.availability.refuse(st.client, Time(f.Detail.RetryAfterMs)*ms)
}

// lastingStream is the gateway's end of a stream that has a connection.
type lastingStream struct {
	*gwStream
	c *conn
}

func (g *gateway) acceptStream(c *conn) (endpoint, *rejection) {
	if g.core == nil {
		return nil, &rejection{resetFailure}
	}
	l := &lastingStream{c: c}
	l.gwStream = g.newStream(c.a, l)
	_, l.ofSDK = c.dialer.handler.(*clientStream)
	l.post(nil, false)
	return l, nil
}

func (l *lastingStream) connected(*conn) {}

func (l *lastingStream) received(_ *conn, body any) {
	f, _ := body.(*lockv1.StreamRequest)
	l.receive(f.GetCalls(), 0, body == halfClose{})
}

func (l *lastingStream) ended(*conn, *lockv1.Failure)  { l.close() }
func (l *lastingStream) send(f *lockv1.StreamResponse) { l.c.send(l, f) }
func (l *lastingStream) end(f *lockv1.Failure)         { l.c.close(l, f) }

// blockingCall is the goroutine of a call in Output.Blocking. It makes the same call on a stream of its own.
type blockingCall struct {
	g    *gateway
	call *gwcore.Call
}

func (g *gateway) serveBlocking(c *gwcore.Call) {
	g.w.cover(pathBlockingCall)
	st := g.newStream(c.State.(*gwStream).client, blockingCall{g, c})
	st.post([]*gwcore.Call{{Request: c.Request, Deadline: c.Deadline}}, true)
}

func (b blockingCall) send(f *lockv1.StreamResponse) {
	r := f.Replies[0]
	b.g.post(gwcore.Input{
		Kind: gwcore.CallServed, Reply: &gwcore.Reply{Call: b.call, Response: r.Message(), Failure: r.GetFailure()},
	})
}

func (b blockingCall) end(*lockv1.Failure) {}

// abandonAcquire acts as if the caller of the only acquire that matches had just disconnected or aborted it. It returns
// false if the core has no such call.
func (g *gateway) abandonAcquire(matches func(*lockv1.AcquireRequest) bool) bool {
	if g.core == nil {
		return false
	}
	for c := range g.checker.calls {
		if q, ok := c.Request.(*lockv1.AcquireRequest); ok && matches(q) {
			st := c.State.(*gwStream)
			if r, ok := st.transport.(*unaryRequest); ok {
				r.disconnect()
			} else {
				st.abort(c.ID)
			}
			return true
		}
	}
	return false
}
