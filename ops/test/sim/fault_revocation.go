package sim

import (
	"encoding/hex"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// revokePartially revokes a holder's session in a shard that it no longer renews, but not in the shard of its hold. In
// half of the cases the lock then migrates to the shard that has recorded the revocation, which
// must not grant it to the waiter while the holder's lease lasts.
func (in *injector) revokePartially(faultArgs) bool {
	w := in.w
	return in.withContendedLock(func(g *Grant) {
		s, ttl, from := g.s, g.s.core.TTL(), w.shardOf(g.Req.Name)
		others := slices.DeleteFunc(w.lockShards(), func(id shard.ID) bool {
			x := placement.ShardByID(w.maps.newest, uint32(id))
			return id == from || len(x.Owns) == 0 ||
				!placement.SameHome(x, placement.ShardByID(w.maps.newest, uint32(from)))
		})
		if len(others) == 0 {
			return
		}
		to := pick(w, others)
		if name := w.nameIn(g.Req.Name+"/there", to, 0); name != "" {
			in.acquireAs(s.c, name, ms, nil)
		}
		w.after(2*ttl, func() { in.revokeExceptIn(g, from, to) })
	})
}

func (in *injector) revokeExceptIn(g *Grant, from, to shard.ID) {
	w, s := in.w, g.s
	l, admins := w.leader(from), in.pickActors(1)
	if in.phase == nil || l == nil || l == w.leader(to) || s.current() == nil || len(admins) == 0 {
		return
	}
	gateways := slices.DeleteFunc(slices.Clone(admins[0].gws), func(x *gateway) bool {
		return x.p == l.p || x.p == s.gateway()
	})
	if len(gateways) == 0 {
		return
	}
	via, outage := pick(w, gateways), 5*second+w.upTo(5*second)
	in.undoAfter(outage, w.CutLink(via.p.id, l.p.id))
	admins[0].revokeAt(via, hex.EncodeToString(s.id[:]), s.Name)
	w.after(300*ms, func() {
		if in.phase == nil {
			return
		}
		in.undoAfter(outage, w.Cut(via.p.id))
		if w.rng.IntN(2) == 0 {
			w.propose(&placementv1.BeginMigrationCommand{
				FromShard: uint32(from), ToShard: uint32(to), Names: placement.EncodeSelectors(selectName(g.Req.Name)),
				Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "injected by simulator",
				Actor: "simadmin", StartedUnixMs: uint64(w.procs[0].wallMS()),
			}, nil)
		}
	})
}
