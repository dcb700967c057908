package sim

import (
	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/node/worker"
	"google.golang.org/protobuf/proto"
)

// CPU time per unit of work at a Config.CPUCost of 1. Each constant is the time of a stage in CPU profiles of real
// nodes, divided by its count in /metrics, except that those per byte and per read are estimates. The model omits
// system calls, garbage collection, snapshots, flow control and the clients' CPU. A CPUCost of 8 approximates three
// nodes and their load on two cores.
const (
	costStep = 8 * us // waking a loop
	// costByte is charged per encoded byte that a gateway exchanges with clients and nodes, so that large
	// listings and renewal batches cost more than small ones.
	costByte Time = 10

	costRaftMessage = 4 * us  // sent or received
	costEntry       = 15 * us // stored and applied
	costCommand     = 3 * us  // applied
	costProposal    = 4 * us  // per command, on the leader
	costRead        = 3 * us  // a read or a renewal confirmed by one shard
	costNodeRecord  = 4 * us  // a request decoded or a reply encoded

	costGatewayFrame   = 6 * us  // sent or received
	costGatewayOp      = 2 * us  // received from a client
	costGatewayRequest = 14 * us // sent to a node, including the handling of its response
)

// cpu is the CPU core on which one worker or gateway loop runs. The outputs of a step are withheld until its
// cost has elapsed, and the inputs that arrive in the meantime form the next step.
type cpu struct {
	busy  bool
	woken bool // input arrived during the current step
	used  Time
}

// deferWake reports whether a step is in progress. If so, the loop is woken again after it.
func (c *cpu) deferWake() bool {
	c.woken = c.busy
	return c.busy
}

// spend occupies the CPU for a step's cost, scaled by Config.CPUCost. It then calls finish(), preceded by
// wake() if input arrived in the meantime. It calls neither if the process has died.
func (c *cpu) spend(p *proc, cost Time, finish, wake func()) {
	cost = Time(float64(cost) * p.w.cfg.CPUCost)
	c.busy, c.woken = true, false
	c.used += cost
	p.w.availability.starve(p, cost)
	p.later(cost, func() {
		c.busy = false
		if c.woken {
			wake()
		}
		finish()
	})
}

// workerStepCost charges for the work that a step did. A request that the worker only queued costs just its decoding.
func workerStepCost(in *worker.Input, out *worker.Output, before, after worker.Counters) Time {
	bytes := 0
	for _, r := range in.Requests {
		bytes += proto.Size(r.Req)
	}
	for _, r := range in.Renewals {
		bytes += proto.Size(r.Batch)
	}
	for _, r := range out.Replies {
		bytes += proto.Size(r.Response) + proto.Size(r.Renewed) + proto.Size(r.Hint)
	}
	return costStep + costByte*Time(bytes) +
		costRaftMessage*Time(len(in.Messages)+len(out.Messages)) +
		costNodeRecord*Time(len(in.Requests)+len(out.Replies)) +
		costEntry*Time(after.AppliedEntries-before.AppliedEntries) +
		costCommand*Time(after.AppliedCommands-before.AppliedCommands) +
		costProposal*Time(after.Commands-before.Commands) +
		costRead*Time(after.Reads-before.Reads+after.Renewals-before.Renewals)
}

// envelopeBytes is the usual size of a call or a reply apart from its request or result.
const envelopeBytes = 6

func gatewayStepCost(in []gwcore.Input, out *gwcore.Output) Time {
	ops, requests, bytes := 0, 0, 0
	for i := range in {
		ops += len(in[i].Calls)
		bytes += proto.Size(in[i].Response)
		for _, c := range in[i].Calls {
			bytes += envelopeBytes + proto.Size(c.Request)
		}
	}
	for _, s := range out.Nodes {
		requests += len(s.Requests)
		bytes += encodedSize(s.Requests) + encodedSize(s.Renew)
	}
	for _, s := range out.Streams {
		for _, r := range s.Replies {
			bytes += envelopeBytes + proto.Size(r.Response) + proto.Size(r.Failure)
		}
	}
	frames := len(in) + len(out.Nodes) + len(out.Streams)
	return costStep + costByte*Time(bytes) + costGatewayFrame*Time(frames) +
		costGatewayOp*Time(ops) + costGatewayRequest*Time(requests)
}

func encodedSize[M proto.Message](messages []M) (bytes int) {
	for _, m := range messages {
		bytes += proto.Size(m)
	}
	return bytes
}
