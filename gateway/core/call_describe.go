package core

import (
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// describeGrace is how long after the end of its wait a blocking Describe may still get the leader's response.
	describeGrace = 500 * time.Millisecond
	// maxVersionBytes exceeds the length of every version that a node returns.
	maxVersionBytes = 64
)

func describeLock(cl *call, r *lockv1.DescribeRequest) *lockv1.Failure {
	switch f := checkName(r.Name); {
	case f != nil:
		return f
	case r.GetWaitMs() == 0:
		cl.describe(&nodev1.Describe{Name: r.Name})
		return nil
	case r.GetWaitMs() > millis(lockv1.MaxDescribeWait):
		return checkMillis("wait_ms", r.GetWaitMs(), lockv1.MaxDescribeWait)
	case r.Version == "" || len(r.Version) > maxVersionBytes:
		return invalid("version", "must be the version of an earlier response if wait_ms is set")
	case cl.stopping:
		return shuttingDown()
	}
	cl.onShutdown = func() { cl.fail(shuttingDown()) }
	cl.describe(&nodev1.Describe{Name: r.Name, Version: r.Version, WaitMs: r.GetWaitMs()})
	// A retry at another leader or shard restarts the wait, and the caller's deadline may precede its end. In both
	// cases a plain read takes over.
	stopBlocking, end := cl.cleanup, new(timer.Timer)
	end.Fire = func() {
		stopBlocking()
		cl.describe(&nodev1.Describe{Name: r.Name})
	}
	cl.cleanup = func() {
		stopBlocking()
		cl.timers.Stop(end)
	}
	cl.timers.Set(end, min(cl.arrived+fromMillis(r.GetWaitMs())+describeGrace, cl.softDeadline))
	return nil
}

func (cl *call) describe(q *nodev1.Describe) {
	msg := &nodev1.Request{Op: &nodev1.Request_Describe{Describe: q}}
	cl.forward(q.Name, msg, func(rpc *route.RPC, resp *nodev1.Response) {
		d := resp.GetDescribe()
		if d != nil {
			d.Name, d.Shard = q.Name, uint32(rpc.Target)
		}
		cl.respond(d, resp.Failure)
	})
}
