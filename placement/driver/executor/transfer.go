package executor

import (
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// transfer is a leadership transfer in flight. It is not recorded in the map, because a failure leaves
// nothing to clean up and the planner simply plans again.
type transfer struct {
	planner.Transfer
	id uint64
	at time.Duration
	// done is set once the old leader confirms the transfer. Load reports may still show the old leader.
	done bool
}

func (e *Executor) beginTransfer(t planner.Transfer) {
	e.event(t.Shard, 0, "transferring leadership from %s to %s (%s)",
		placement.NodeName(e.in.Map, t.From), placement.NodeName(e.in.Map, t.To), t.Explanation)
	id := e.requestTransfer(t.Shard, t.From, t.To)
	e.transfers = append(e.transfers, &transfer{Transfer: t, id: id, at: e.in.Now})
}

func (e *Executor) requestTransfer(shard uint32, from, to uint64) uint64 {
	return e.effect(Effect{Node: from, Transfer: &placementv1.TransferLeaderRequest{Shard: shard, ToNode: to}})
}

func (e *Executor) handleTransferResponse(t *transfer, a Response) {
	if a.Err != "" {
		e.transferFailed(t, a.Err)
		return
	}
	t.done, t.at = true, e.in.Now
}

func (e *Executor) transferFailed(t *transfer, reason string) {
	e.event(t.Shard, 0, "leadership transfer to %s failed: %s", placement.NodeName(e.in.Map, t.To), reason)
	e.history.LastFailed[planner.Target{Shard: t.Shard, Node: t.To}] = t.at // the target may have restarted since
	e.transfers = slices.DeleteFunc(e.transfers, func(o *transfer) bool { return o == t })
}

func (e *Executor) driveTransfers() {
	for _, t := range slices.Clone(e.transfers) {
		switch {
		case !t.done && e.in.Now-t.at >= ResponseTimeout:
			e.transferFailed(t, "timed out")
		case t.done && (e.in.Loads.Shard(t.Shard).Leader == t.To || e.in.Now-t.at >= transferReportTimeout):
			e.transfers = slices.DeleteFunc(e.transfers, func(o *transfer) bool { return o == t })
		}
	}
}
