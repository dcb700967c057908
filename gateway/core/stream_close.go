package core

import (
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// closeTimeout is how long closing a stream session waits for unresponsive shards, whose region may be
// permanently lost. The session's registrations in them expire, since they are no longer renewed.
const closeTimeout = 30 * time.Second

// streamCloser ends a stream's session in every shard in which it is registered.
type streamCloser struct {
	stream *stream
	// search finds the registrations of earlier streams. It is nil if unnecessary or complete.
	search *route.Locate
	// destinations lists the migration destinations in which the session must still be closed.
	destinations []shard.ID
	timeout      timer.Timer
}

// close handles a CloseOp. allListed means that the client's last renewal listed all its registrations.
func (st *stream) close(allListed bool) {
	s, x := &st.sess, &streamCloser{stream: st}
	st.closer = x
	for _, k := range st.renewal.listed {
		if sh := st.routes.Shard(shard.ID(k.Shard)); sh == nil {
			allListed = false
		} else if s.streamGen > 1 {
			st.register(s.findOrAdd(sh)) // the resume may not have registered here yet
		}
	}
	if s.streamGen > 1 && !allListed {
		x.startSearch()
	}
	x.timeout.Fire = func() {
		x.finish(fail(codes.Unavailable, reason.NoLeader, "", "",
			fmt.Sprintf("some shards did not respond within %v; the session's locks in them are released when its "+
				"lease expires", closeTimeout)))
	}
	st.timers.After(&x.timeout, closeTimeout)
	st.renewal.stop()
	// Discard all operations. Closing the registrations undoes any acquire that is already in flight.
	for _, r := range slices.Clone(s.requests.Requests) {
		if o, ok := r.Owner.(*streamOp); ok {
			o.drop()
		}
	}
	for _, g := range s.regs {
		g.queue = nil
	}
	clear(st.acquires)
	for _, w := range st.routes.Unrouted {
		if f, _ := w.(pendingFollow); f.stream == st {
			x.destinations = append(x.destinations, f.dest)
		}
	}
	st.routes.DropUnrouted(st.owns)
	x.advance()
}

func (x *streamCloser) startSearch() {
	st := x.stream
	x.search = st.routes.Locate(st.account, st.sess.id, func(l *nodev1.Located) {
		if sh := st.routes.Shard(shard.ID(l.Shard)); sh != nil && l.Registration != 0 {
			st.register(st.sess.findOrAdd(sh)) // the response calls advance
		}
	}, func() {
		x.search = nil
		x.advance()
	})
}

// advance closes each registration whose number is known, and finishes once no shard remains. It does nothing if x is
// nil.
func (x *streamCloser) advance() {
	if x == nil {
		return
	}
	st := x.stream
	for _, g := range slices.Clone(st.sess.regs) {
		if st.routes.Removed(g.shard.ID) {
			g.remove()
		} else if g.state == regLive || g.state == regSyncing {
			x.closeRegistration(g)
		}
	}
	if len(st.sess.regs) > 0 || x.search != nil || st.dropped {
		return
	}
	if x.destinations = slices.DeleteFunc(x.destinations, st.routes.Removed); len(x.destinations) > 0 {
		x.registerInDestinations()
	} else {
		x.finish(nil)
	}
}

// awaits reports whether the close still needs a response from the shard.
func (x *streamCloser) awaits(sh *route.Shard) bool {
	return x.search != nil && x.search.Awaits(sh.ID) ||
		slices.ContainsFunc(x.stream.sess.regs, func(g *registration) bool { return g.shard == sh })
}

func (x *streamCloser) closeRegistration(g *registration) {
	g.state = regClosing
	r := &route.Request{Group: &g.sess.requests, Owner: route.OwnerFunc(func(resp *nodev1.Response) {
		if f := resp.Failure; isOldStreamGen(f) {
			x.finish(superseded())
		} else if f != nil && !isRegistrationGone(f) && !x.stream.routes.Removed(g.shard.ID) {
			x.finish(f)
		} else {
			g.remove()
			x.stream.followAll(movedToShards(resp))
			x.advance()
		}
	})}
	r.Msg.Op = &nodev1.Request_Close{Close: &nodev1.CloseRegistration{Registration: g.num, StreamGen: g.sess.streamGen,
		Reason: lockv1.LostReason_LOST_REASON_CLOSED}}
	r.Msg.Account = g.sess.account
	g.shard.Start(r)
}

// registerInDestinations sends Register to the shards to which holds or waits may have migrated during the
// close, so that the session can be closed there too. There are three outcomes:
//   - The shard has imported holds or waits. It returns their registration, even if it closed the session
//     earlier.
//   - The shard has closed the session and imported nothing since. It rejects the request.
//   - Any other shard creates a registration. Closing that leaves a record that the session has ended.
func (x *streamCloser) registerInDestinations() {
	st, destinations := x.stream, x.destinations
	x.destinations = nil
	for _, id := range destinations {
		if sh := st.routes.Shard(id); sh != nil {
			st.register(st.sess.findOrAdd(sh))
		} else {
			x.destinations = append(x.destinations, id)
			st.awaitShard(id)
		}
	}
}

// finish sends the ClosedEvent, with failure f unless that is nil, and ends the stream with OK.
func (x *streamCloser) finish(f *lockv1.Failure) {
	x.stream.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Closed{Closed: &lockv1.ClosedEvent{Failure: f}}})
	x.stream.end(nil)
}
