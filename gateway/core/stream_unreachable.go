package core

import (
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// reportUnreachable tells the client which of the shards that it waits for are cut off from this gateway, unless all
// were reported since its last renewal. The client cannot tell that from overload or an election, in which a failover
// would only do harm.
// shards are reported in addition to those of renewals, strict operations and a close.
func (st *stream) reportUnreachable(shards ...uint32) {
	h := &st.renewal
	if !st.routes.Impaired() {
		return
	}
	for _, t := range h.pending {
		if sh := st.routes.Shard(shard.ID(t.Shard)); sh == nil || sh.CutOff() { // a partition also withholds maps
			shards = append(shards, t.Shard)
		}
	}
	for _, r := range st.sess.requests.Requests {
		if r.Shard.CutOff() && clientAwaits(r) {
			shards = append(shards, uint32(r.Shard.ID))
		}
	}
	if st.closer != nil {
		for _, sh := range st.routes.Shards {
			if sh.CutOff() && st.closer.awaits(sh) {
				shards = append(shards, uint32(sh.ID))
			}
		}
	}
	if slices.ContainsFunc(shards, h.unreported) {
		slices.Sort(shards)
		shards = slices.Compact(shards)
		if h.reported == nil || h.reportedFor != h.number {
			h.reported, h.reportedFor = map[uint32]bool{}, h.number
		}
		for _, id := range shards {
			h.reported[id] = true
		}
		st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Unreachable{
			Unreachable: &lockv1.UnreachableEvent{Shards: shards, Number: h.number}}})
	}
}

func (h *renewal) unreported(shard uint32) bool {
	return h.reportedFor != h.number || !h.reported[shard]
}

// clientAwaits reports whether r is, or delays, an acquire or a release. A cancel is not worth a failover: what it
// would end expires without renewals.
func clientAwaits(r *route.Request) bool {
	awaited := func(o *streamOp) bool { return !o.done && o.kind != opCancel }
	switch owner := r.Owner.(type) {
	case *streamOp:
		return awaited(owner)
	case *regRequest:
		return slices.ContainsFunc(owner.reg.queue, awaited)
	}
	return false
}
