package core

import (
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// Core is the state machine of one gateway. It is not safe for concurrent use.
type Core struct {
	*env
	streams  map[StreamID]*stream
	sessions sessionTable
	fast     fastTable
	uses     sessionUses
	// blocking has the calls for which a CallServed input is due.
	blocking map[*Call]*call
}

// env is the context that all parts of a Core share, including the time and the output of the current step.
type env struct {
	cfg        Config
	timers     timer.Queue
	routes     *route.Dispatcher
	pools      pools
	out        *Output
	stopping   bool
	lastCall   callID
	incomplete int    // calls
	throttled  uint64 // see Core.Throttled
	// revoking has the closers of the revocations that continue after their responses.
	revoking map[shard.SessionID]*closer
}

func (e *env) now() Time { return e.timers.Now }

// New returns a Core without a placement map or connected nodes.
func New(cfg Config) *Core {
	cfg.Limits, cfg.Retention = cfg.Limits.WithDefaults(), cfg.Retention.WithDefaults()
	e := &env{cfg: cfg, pools: newPools(cfg.Limits), revoking: map[shard.SessionID]*closer{}}
	e.routes = route.New(&e.timers, cfg.Random, cfg.Region)
	c := &Core{
		env: e, streams: map[StreamID]*stream{}, blocking: map[*Call]*call{},
		fast: fastTable{env: e, external: map[uint64]*fastOp{}, lines: map[string]*fastLine{}},
	}
	c.sessions.init(e, &c.uses)
	c.uses.init(e)
	return c
}

// Step handles one input and appends its effects to out. now must never decrease. Due timers fire both before and after
// the input is handled.
func (c *Core) Step(in *Input, now Time, out *Output) {
	c.timers.Now, c.out, c.routes.Out = now, out, &out.Output
	c.timers.FireDue()
	switch in.Kind {
	case StreamOpened:
		c.openStream(in).handleFrame(in)
	case StreamFrame:
		st := c.streams[in.Stream]
		if st == nil {
			st = &stream{env: c.env, ended: true}
		}
		st.handleFrame(in)
	case StreamClosed:
		if st := c.streams[in.Stream]; st != nil {
			st.drop()
		}
	case CallServed:
		cl := c.blocking[in.Reply.Call]
		delete(c.blocking, in.Reply.Call)
		cl.respond(in.Reply.Response, in.Reply.Failure)
	case CallUndelivered:
		c.undoAcquire(in.Reply.Call)
	case FastDone:
		c.fast.externalDone(in.Fast)
	case NodeUp:
		c.routes.NodeUp(in.Node)
	case NodeDown:
		c.routes.NodeDown(in.Node)
	case NodeFrame:
		if n := c.routes.BeginFrame(in.Node, in.Response, in.RTT); n != nil {
			c.handleNodeFrame(n, in.Response)
		}
	case MapUpdate:
		c.fast.updateMap(in.Map)
		c.routes.UpdateMap(in.Map, in.Router)
		c.sessions.rerouteNamedHolds()
	case Shutdown:
		c.stopping = true
		for _, id := range slices.Sorted(maps.Keys(c.streams)) {
			if st := c.streams[id]; st != nil {
				st.shutdown()
			}
		}
	}
	c.sessions.observeRoutes()
	c.timers.FireDue()
}

// startCall applies the call limit and starts the call's handler. It returns a failure if the call is rejected at once.
func (c *Core) startCall(cl *call) *lockv1.Failure {
	request := cl.Request
	acquire, isAcquire := request.(*lockv1.AcquireRequest)
	// A stream that may stay open would never drain if it took new calls.
	if c.stopping && (isAcquire || cl.stream.lasts()) {
		return shuttingDown()
	}
	if r, ok := request.(interface{ GetName() string }); ok && cl.FailFast {
		if f := c.stalled(r.GetName(), isFastCall(request)); f != nil {
			return f
		}
	}
	if isAcquire {
		cl.identifyAcquire(acquire)
	}
	if f := cl.rejectIfDelayed(); f != nil {
		return f
	}
	if f := cl.admit(); f != nil {
		return f
	}
	if cl.Blocking {
		c.blocking[cl.Call], c.out.Blocking = cl, append(c.out.Blocking, cl.Call)
		return nil
	}
	cl.setDeadline()
	if isFastCall(request) {
		return c.fast.startCall(cl, request)
	}
	if cl.session != nil {
		c.uses.use(cl.session, cl.token.text, cl.account, cl.stream)
	}
	switch r := request.(type) {
	case *lockv1.OpenSessionRequest:
		return c.sessions.open(cl, r)
	case *lockv1.KeepAliveRequest:
		return c.sessions.keepAlive(cl, r)
	case *lockv1.AcquireRequest:
		return c.sessions.acquire(cl, r)
	case *lockv1.CancelRequest:
		return c.sessions.cancel(cl, r)
	case *lockv1.ReleaseRequest:
		if r.SessionId == "" {
			return releaseByToken(cl, r)
		}
		return c.sessions.release(cl, r)
	case *lockv1.CloseSessionRequest:
		if cl.session != nil {
			c.uses.forget(cl.session.Session)
		}
		return closeSession(cl, r)
	case *lockv1.RevokeSessionRequest:
		return revokeSession(cl, r)
	case *lockv1.DescribeRequest:
		return describeLock(cl, r)
	case *lockv1.FindFreeRequest:
		return findFree(cl, r)
	case *lockv1.CheckTokenRequest:
		return checkLockToken(cl, r)
	case *lockv1.ForceReleaseRequest:
		return forceRelease(cl, r)
	case *lockv1.TakeOverRequest:
		return takeOver(cl, r)
	case *lockv1.SetLimitRequest:
		return setLimit(cl, r)
	case *placementv1.AwaitLimitsRequest:
		awaitLimits(cl, r)
		return nil
	case *lockv1.SetMinHoldRequest:
		return setMinHold(cl, r)
	case *lockv1.ListRequest:
		return listLocks(cl, r)
	case *lockv1.ListSessionsRequest:
		return listSessions(cl, r)
	case *lockv1.ListStrictOnlyRequest:
		return c.fast.listStrictOnly(cl)
	}
	return fail(codes.Unimplemented, reason.Unimplemented, "", "", "this gateway does not implement the call")
}

// rejectIfDelayed returns the rejection of a call that has waited too long for the event loop, or nil. Callers that
// time out and retry would otherwise keep the inbox full of calls for which nobody waits
// (TestBacklogOfAGatewayDrains). Upkeep is useful even then.
func (cl *call) rejectIfDelayed() *lockv1.Failure {
	if cl.waited > callTimeout && !cl.IsUpkeep() {
		return cl.Overloaded()
	}
	return nil
}

// stalled returns the rejection of a call with fail_fast, or nil.
func (e *env) stalled(name string, fastTier bool) *lockv1.Failure {
	if fastTier && e.cfg.ExternalFast {
		return nil
	}
	return e.routes.Stalled(name)
}

// undoAcquire ends the hold of an acquire whose response could not be written (G8).
func (c *Core) undoAcquire(acquire *Call) {
	cl, r := c.newCall(acquire), acquire.Request.(*lockv1.AcquireRequest)
	if isFastCall(r) {
		c.fast.releaseUndelivered(cl, r)
	} else {
		c.sessions.cancelUndelivered(cl, r)
	}
}

func (c *Core) handleNodeFrame(n *route.Node, f *nodev1.ExchangeResponse) {
	for _, hint := range f.Hints {
		if id, ok := sessionID(hint.SessionId); ok {
			c.uses.hintLoss(id)
		}
	}
	for _, resp := range f.Responses {
		n.HandleResponse(resp)
	}
	for _, r := range f.Renewed {
		for _, h := range r.LeaderHints {
			c.routes.ApplyHint(h)
		}
		c.sessions.acknowledged(n, r)
	}
	if len(f.Leaders) > 0 {
		c.routes.WakeLocates()
	}
}

// Requeue takes back requests of the last Output that did not fit into a node's outbox. They are sent again, in
// order, after a backoff. It must be called before the next Step, or a later request could overtake them.
func (c *Core) Requeue(requests []*nodev1.Request, now Time) {
	c.timers.Now = now
	for _, msg := range requests {
		c.routes.Requeue(msg)
	}
}

// Next returns when the next Tick is due, or false if no timer is active.
func (c *Core) Next() (Time, bool) { return c.timers.Next() }

// Stats holds the sizes of a Core's tables, for metrics and leak tests.
type Stats struct {
	// Streams counts the streams that may stay open between their calls, and Calls the incomplete calls.
	Streams, Calls int
	// Outstanding counts incomplete requests to shards. InFlight counts requests sent to nodes and not yet completed.
	InFlight, Outstanding int
	// FastOps counts incomplete operations of the fast tier, and FastLines the lines of its waiters.
	FastOps, FastLines int
	// Locates counts running searches for a session's registrations.
	Locates int
	// Unrouted counts the work that waits for a newer placement map.
	Unrouted int
	Timers   int
	// Nodes counts connected nodes.
	Nodes int
}

// Stats returns the current table sizes.
func (c *Core) Stats() Stats {
	s := Stats{Streams: int(c.pools.streams.Used()), Calls: c.incomplete, Unrouted: len(c.routes.Unrouted),
		Timers: c.timers.Len(), FastOps: int(c.pools.fastOps.Used() + c.pools.upkeepFastOps.Used()),
		FastLines: len(c.fast.lines)}
	s.InFlight, s.Outstanding, s.Locates, s.Nodes = c.routes.Stats()
	return s
}

// Throttled returns the number of calls so far whose clients were slowed down because their calls had to wait.
func (c *Core) Throttled() uint64 { return c.throttled }

// RoutingVersion returns a counter that increases whenever a routing change may have affected Ready.
func (c *Core) RoutingVersion() uint64 { return c.routes.Version }

// Ready reports whether the gateway has a map, is not shutting down, and is connected to the leader of every
// shard in its region, other than a new one whose only replica is lost. It also returns the number of shards in all
// regions, and how many of them have a connected leader.
func (c *Core) Ready() (ok bool, shards, led int) {
	ok = c.routes.HasMap() && !c.stopping
	for _, s := range c.routes.Shards {
		if s.Leader() != nil {
			led++
		} else if s.Local && !s.Skippable() {
			ok = false
		}
	}
	return ok, len(c.routes.Shards), led
}

func sessionID(b []byte) (id shard.SessionID, ok bool) {
	if len(b) != len(id) {
		return id, false
	}
	return shard.SessionID(b), true
}

func millis(t Time) uint64 { return uint64(t.Milliseconds()) }

func fromMillis(ms uint64) Time { return Time(ms) * time.Millisecond }
