package gatewayfuzz

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const ttlMS, waitMS = 4000, 1000

// client is one process of a tenant. It opens a new session when it needs one. Unless it is unary, it sends on a stream
// all calls that a stream can carry.
type client struct {
	name   string
	caller string
	owner  shard.Owner
	unary  bool
	sess   *session
	stream *stream // nil while disconnected
}

func newClients() []*client {
	a, b := shard.OwnerOf("a"), shard.OwnerOf("b")
	return []*client{
		{name: "a1", caller: "a", owner: a}, {name: "a2", caller: "a", owner: a, unary: true},
		{name: "a3", caller: "a", owner: a}, {name: "a4", caller: "a", owner: a, unary: true},
		{name: "b1", caller: "b", owner: b}, {name: "b2", caller: "b", owner: b, unary: true},
		{name: "c1", caller: "address"}, {name: "c2", caller: "address", unary: true},
	}
}

func (c *client) account() string {
	if c.owner != 0 {
		return c.caller
	}
	return c.name
}

type session struct {
	token    string // empty until it is open
	acquires []*acquire
	ended    bool // a close or revocation was sent
}

// acquire is what a client knows about an acquire. Its ID serves as seq, request ID and value.
type acquire struct {
	id        uint64
	sess      *session
	name      string
	mode      lockv1.Mode
	waitMS    uint64
	poll      bool
	oneShot   bool   // the gateway generates the request ID
	numbered  bool   // it has a seq
	answered  bool   // the watermark may pass it
	tag       string // the latest of its hold or wait
	forced    bool   // another caller has tried to end the hold
	sentAt    time.Duration
	sends     int
	token     uint64
	grantedAt int // the step in which it got the token
	leaseEnd  time.Duration
	givenUp   bool // a cancel or release was sent
	// voidSince is the step since which the client has been promised that the acquire holds nothing, or 0.
	voidSince int
	abandoned bool // the gateway must cancel it
}

func (a *acquire) requestID() string { return fmt.Sprintf("%032x", a.id) }

var overQuota = &lockv1.Failure{
	Code: int32(codes.ResourceExhausted), Detail: &lockv1.ErrorDetail{Reason: reason.QuotaExceeded},
}

// ready opens the client's session and its stream if necessary, and reports whether they can be used.
func (w *world) ready(c *client) bool {
	if c.sess == nil {
		c.sess = new(session)
	}
	if !c.unary {
		if c.stream == nil {
			w.connect(c)
		}
		return c.stream != nil
	}
	if c.sess.token == "" {
		w.openSession(c)
	}
	return c.sess.token != ""
}

func (w *world) openSession(c *client) {
	w.call(c, &lockv1.OpenSessionRequest{Client: c.name, TtlMs: new(uint64(ttlMS))}, func(r any, _ *call) {
		c.sess.token = r.(*lockv1.OpenSessionResponse).SessionId
	})
}

func (w *world) acquire(c *client, x arg) {
	a := &acquire{id: uint64(len(w.acquires) + 1), sess: c.sess, name: names[x.take(4)], sentAt: w.now,
		waitMS: uint64(x.take(2) * waitMS), mode: lockv1.Mode_MODE_EXCLUSIVE}
	if x.take(4) == 3 {
		a.mode = lockv1.Mode_MODE_SHARED
	}
	variant := x.take(4)
	a.oneShot, a.poll = c.unary && variant == 1, variant == 2 || !c.unary && variant == 1
	rejection := x.quota()
	a.numbered = !a.oneShot && x.take(4) != 3
	w.acquires, c.sess.acquires = append(w.acquires, a), append(c.sess.acquires, a)
	w.sendAcquire(c, a, rejection)
}

func (w *world) sendAcquire(c *client, a *acquire, rejection *lockv1.Failure) {
	if a.oneShot && a.sends > 0 {
		return
	}
	a.sends, a.voidSince = a.sends+1, 0
	value := strconv.FormatUint(a.id, 10)
	req := &lockv1.AcquireRequest{SessionId: a.sess.token, Name: a.name, Mode: a.mode, WaitMs: &a.waitMS, Poll: a.poll,
		Options: &lockv1.HoldOptions{Value: value}, FirstAttempt: a.sends == 1}
	req.RequestId, req.Seq, req.FirstIncompleteSeq = a.identify()
	w.start(c, core.Input{Request: req, GeneratedID: a.oneShot, OverQuota: rejection}, func(r any, cl *call) {
		resp, _ := r.(*lockv1.AcquireResponse)
		a.answered = a.answered || resp != nil
		refused := resp != nil && !resp.Granted && !resp.Queued ||
			codes.Code(cl.failure.GetCode()) == codes.ResourceExhausted
		if refused && a.sends == 1 && !a.oneShot { // a result says nothing about the other attempts
			w.void(a)
		}
		if resp.GetQueued() { // a request ID whose hold has expired is new to the session's next registration
			a.token, a.leaseEnd = 0, 0
		}
		if resp.GetGranted() || resp.GetQueued() {
			w.setTag(a, resp.Tag)
		}
		a.abandoned = a.oneShot && !resp.GetGranted()
		if resp.GetGranted() {
			w.granted(a, resp.Token, cl.sentAt+millis(resp.LeaseForMs))
		}
	})
}

// giveUp releases an acquire that has a token, and otherwise cancels it.
func (w *world) giveUp(c *client, a *acquire, x arg) {
	release := a.token != 0 && x.take(2) == 0
	a.givenUp = true
	var req any
	switch {
	case release && x.take(2) == 0:
		r := &lockv1.ReleaseRequest{SessionId: a.sess.token, Name: a.name, Token: a.token}
		r.RequestId, r.Seq, r.FirstIncompleteSeq = a.identify()
		req = r
	case release:
		req = &lockv1.ReleaseRequest{Name: a.name, Token: a.token}
	case a.oneShot && a.token != 0:
		a.abandoned = true
		w.undelivered++
		w.step(core.Input{Kind: core.CallUndelivered, Caller: c.caller, Owner: c.owner,
			Request: &lockv1.AcquireRequest{SessionId: a.sess.token, RequestId: a.requestID(), Name: a.name}})
		return
	default:
		r := &lockv1.CancelRequest{SessionId: a.sess.token, Name: a.name}
		r.RequestId, r.Seq, r.FirstIncompleteSeq = a.identify()
		req = r
	}
	w.start(c, core.Input{Request: req, OverQuota: x.quota()}, func(r any, _ *call) {
		if r != nil {
			w.void(a)
		}
	})
}

// forceRelease ends a hold without its client's knowledge, so the client keeps renewing it.
func (w *world) forceRelease(c *client, a *acquire, x arg) {
	a.forced = true
	var req any = &lockv1.ReleaseRequest{Name: a.name, Token: a.token}
	if x.take(2) == 0 {
		req = &lockv1.ForceReleaseRequest{Name: a.name, Token: new(a.token), Reason: "test"}
	}
	token := a.token
	w.call(c, req, func(any, *call) { w.ended(a.name, token) })
}

// endSession closes or revokes the client's session. The client may keep using it.
func (w *world) endSession(c *client, x arg) {
	s := c.sess
	var holds []hold
	for _, a := range s.acquires {
		if w.entitled(a) {
			holds = append(holds, hold{a.name, a.token})
		}
	}
	s.ended = true
	if x.take(2) == 1 {
		id, _ := w.tokens.Verify(s.token)
		w.call(c, &lockv1.RevokeSessionRequest{Id: hex.EncodeToString(id.Session[:]), Reason: "test"}, nil)
	} else {
		w.closeSession(c, holds, &x)
	}
	if x.take(2) == 0 {
		c.sess, c.stream = nil, nil
	}
}

func (w *world) read(c *client, x arg) {
	switch name := names[x.take(4)]; x.take(8) {
	case 0, 1:
		w.call(c, &lockv1.DescribeRequest{Name: name}, w.checkRead)
	case 2, 3:
		req := &lockv1.DescribeRequest{Name: name, Version: cmp.Or(w.versions[name], "0"), WaitMs: new(uint64(waitMS))}
		w.call(c, req, w.checkRead)
	case 4:
		w.call(c, &lockv1.ListRequest{PageSize: new(uint32(1 + x.take(4)))}, nil)
	case 5:
		w.call(c, &lockv1.ListSessionsRequest{}, nil)
	default:
		if c.unary {
			w.call(c, &lockv1.CheckTokenRequest{Name: name, Token: 1}, nil)
		} else {
			w.call(c, &lockv1.KeepAliveRequest{}, nil)
		}
	}
}

func (w *world) useFastTier(c *client, x arg) {
	name, verb := names[x.take(4)], fast.Acquire+fast.Verb(x.take(4))
	switch {
	case !c.unary:
		w.call(c, &lockv1.FastOp{Verb: verb, Name: name, Token: uint64(1 + x.take(2))}, nil)
	case verb == fast.Acquire:
		w.start(c, core.Input{GeneratedID: x.take(2) == 1, Request: &lockv1.AcquireRequest{Name: name,
			Tier: lockv1.Tier_TIER_FAST, RequestId: fmt.Sprintf("%032x", w.steps), WaitMs: new(uint64(waitMS))}}, nil)
	case verb == fast.Extend:
		w.call(c, &lockv1.ExtendRequest{Name: name, Token: 1}, nil)
	default:
		w.call(c, &lockv1.ReleaseRequest{Name: name, Token: 1, Tier: lockv1.Tier_TIER_FAST}, nil)
	}
}

// disconnect abandons the client's oldest unary call, or ends or replaces its stream.
func (w *world) disconnect(c *client, x arg) {
	switch st, variant := c.stream, x.take(4); {
	case c.unary || variant == 0:
		for id, cl := range w.calls {
			if cl.c == c && cl.stream == nil && !cl.done {
				w.step(core.Input{Kind: core.CallDisconnected, Call: core.CallID(id)})
				return
			}
		}
	case variant == 1:
		w.closeStream(st)
	case variant == 2:
		st.halfClosed, c.stream = true, nil
		w.step(core.Input{Kind: core.StreamHalfClosed, Stream: st.id})
	default:
		w.connect(c)
	}
}

func millis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }
