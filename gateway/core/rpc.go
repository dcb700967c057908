package core

import (
	"cmp"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// rpc is a request to one shard that is retried until it has a final response or is stopped.
type rpc struct {
	request
	target   shard.ID
	done     rpcDone
	finished bool
}

type rpcDone func(resp *nodev1.Response, now Time, out *Output)

// startRPC sends q.Op. It never calls done before it returns.
func (c *Core) startRPC(to shard.ID, q *nodev1.Request, now Time, out *Output, done rpcDone) *rpc {
	r := &rpc{target: to, done: done}
	r.owner, r.pb.Op = r, q.Op
	r.again(c, now, out)
	return r
}

func (r *rpc) again(c *Core, now Time, out *Output) {
	switch s := c.shards[r.target]; {
	case r.finished:
	case s == nil:
		out.WantMap = true
		c.await(r, now)
	default:
		c.start(s, &r.request, now, out)
	}
}

func (r *rpc) answered(c *Core, _ *request, resp *nodev1.Response, now Time, out *Output) {
	r.finished = true
	r.done(resp, now, out)
}

// pending reports whether r, which may be nil, still waits for its response.
func (r *rpc) pending() bool { return r != nil && !r.finished }

func (r *rpc) stop(c *Core) {
	if r.pending() {
		r.finished = true
		c.forget(&r.request)
	}
}

// routedRPC is an rpc to the shard that owns a name. It follows migrations.
type routedRPC struct {
	rpc
	detour
	name string
}

func (c *Core) startRoutedRPC(name string, q *nodev1.Request, now Time, out *Output, done rpcDone) *rpc {
	r := &routedRPC{name: name}
	r.owner, r.pb.Op, r.done = r, q.Op, done
	r.again(c, now, out)
	return &r.rpc
}

func (r *routedRPC) again(c *Core, now Time, out *Output) {
	if r.finished {
		return
	}
	if s := c.route(r.name, r, now, out); s != nil {
		c.start(s, &r.request, now, out)
	}
}

func probeRequest(q *nodev1.Probe) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Probe{Probe: q}}
}

// followRequest registers a session even in a shard that rejects new work.
func followRequest(id shard.SessionID, client string, ttl Time) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Register{Register: &nodev1.Register{
		SessionId: id[:], Client: client, TtlMs: millis(ttl), HasState: true}}}
}

// unreachable is noLeader for a shard that the map may not have yet.
func (c *Core) unreachable(id shard.ID) *lockv1.Failure {
	return c.noLeader(cmp.Or(c.shards[id], &shardState{id: id}))
}
