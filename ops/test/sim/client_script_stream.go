package sim

import (
	"maps"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// scriptStreamIdleTime is the time without a call after which a script closes its stream.
const scriptStreamIdleTime = 5 * second

// scriptStream carries a client's unary calls to one gateway, whatever their sessions, like the WebSocket of an SDK.
type scriptStream struct {
	c      *Client
	g      *gateway
	conn   *conn
	lastID uint64
	calls  map[uint64]*unaryCall // without a final reply
}

// streamTo returns the client's stream to a gateway, and opens it if necessary.
func (c *Client) streamTo(g *gateway) *scriptStream {
	st := c.scriptStreams[g]
	if st == nil {
		st = &scriptStream{c: c, g: g, calls: map[uint64]*unaryCall{}}
		st.conn = c.w.dial(clientConn, c.p, g.p, st)
		c.scriptStreams[g] = st
	}
	return st
}

// start sends a call, and returns a function that aborts it. The gateway does not learn the call's timeout.
func (st *scriptStream) start(u *unaryCall, call *lockv1.Call) (abort func()) {
	st.lastID++
	id := st.lastID
	call.Id, st.calls[id] = id, u
	st.send(call)
	if st.c.w.chance(0.01) {
		st.close()
	}
	return func() {
		st.c.w.cover(pathAbort)
		st.send(&lockv1.Call{Id: id, Abort: true})
	}
}

func (st *scriptStream) send(call *lockv1.Call) {
	if st.c.scriptStreams[st.g] == st {
		st.conn.send(st, &lockv1.StreamRequest{Calls: []*lockv1.Call{call}})
	}
}

func (st *scriptStream) connected(*conn) {}

func (st *scriptStream) received(_ *conn, body any) {
	c, w, f := st.c, st.c.w, body.(*lockv1.StreamResponse)
	for _, r := range f.Replies {
		u := st.calls[r.Id]
		switch {
		case u == nil:
			w.violate("gateway", "a reply to a call that is not open: "+r.String())
		case r.More:
			w.cover(pathScriptInterimReply)
		default:
			delete(st.calls, r.Id)
			w.coverScriptCall(u.req, r)
			u.finish(r.Message(), r.GetFailure())
		}
	}
	if u := c.curlSession; u != nil && u.live() && slices.Contains(f.Renew, u.id) {
		w.cover(pathScriptRenewalHint)
		u.renew(st.g)
	}
	if lastID := st.lastID; len(st.calls) == 0 {
		c.p.later(scriptStreamIdleTime, func() {
			if st.lastID == lastID {
				st.close()
			}
		})
	}
}

// close stops using the stream. The stream either ends at once, or when the gateway has completed its calls.
func (st *scriptStream) close() {
	if st.c.scriptStreams[st.g] != st {
		return
	}
	delete(st.c.scriptStreams, st.g)
	if len(st.calls) > 0 || st.c.w.chance(0.5) {
		st.conn.send(st, halfClose{})
	} else {
		st.conn.close(st, nil)
	}
}

// ended fails the open calls. Their outcomes are unknown, whatever the stream's status.
func (st *scriptStream) ended(_ *conn, f *lockv1.Failure) {
	if st.c.scriptStreams[st.g] == st {
		delete(st.c.scriptStreams, st.g)
	}
	if f == endOK {
		st.c.w.cover(pathHalfClose)
	}
	for _, id := range slices.Sorted(maps.Keys(st.calls)) {
		st.calls[id].finish(nil, resetFailure)
	}
}
