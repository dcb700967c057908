package worker

import (
	"encoding/binary"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// listedOverhead is the encoded size of a listed hold or wait without its name, in bytes.
const listedOverhead = 24

// inventory sends a registration's holds and waits in parts, and leaves the last part in resp.
func (r *shardEnv) inventory(s StreamID, q *nodev1.Inventory, resp *nodev1.Response) {
	reg := shard.Registration(q.Registration)
	delta, isDelta := r.m.InventorySince(reg, q.SinceEpoch, r.cfg.Limits.InventoryBytes/binary.MaxVarintLen64)
	ok := isDelta
	if !isDelta {
		delta.Epoch, delta.Holds, delta.Waits, ok = r.m.Inventory(reg)
	}
	if !ok {
		res := shard.Result{Status: shard.StatusNoRegistration}
		if to := r.m.MovedTo(reg); len(to) > 0 {
			res.Status, res.Shard = shard.StatusMoved, to[len(to)-1]
		}
		resp.Failure, resp.MovedTo = r.failure(&op{reg: reg}, &res), uint32(res.Shard)
		return
	}
	parts := r.inventoryParts(reg, &delta, isDelta)
	for _, part := range parts[:len(parts)-1] {
		r.respond(s, &nodev1.Response{Id: resp.Id, Result: &nodev1.Response_Inventory{Inventory: part}})
	}
	resp.Result = &nodev1.Response_Inventory{Inventory: parts[len(parts)-1]}
}

// ackInventory returns the inventory for a renewal ack: the registration's changes after an epoch or, if those are
// unknown, all of its holds and waits. It returns nil if there are too many.
func (r *shardEnv) ackInventory(reg shard.Registration, since uint64) *lockv1.InventoryEvent {
	limit := r.cfg.Limits.AckInventory
	if delta, ok := r.m.InventorySince(reg, since, limit); ok {
		return onlyPart(r.inventoryParts(reg, &delta, true))
	}
	// A client has no epoch for a registration that a migration has just created.
	if v, ok := r.m.Get(reg); !ok || v.Holds+v.Waits > limit {
		return nil
	}
	var all shard.Delta
	all.Epoch, all.Holds, all.Waits, _ = r.m.Inventory(reg)
	return onlyPart(r.inventoryParts(reg, &all, false))
}

// onlyPart returns nil if an inventory has several parts.
func onlyPart(parts []*lockv1.InventoryEvent) *lockv1.InventoryEvent {
	if len(parts) > 1 {
		return nil
	}
	return parts[0]
}

// inventoryParts converts an inventory to one or more messages.
func (r *shardEnv) inventoryParts(
	reg shard.Registration, delta *shard.Delta, isDelta bool,
) (parts []*lockv1.InventoryEvent) {
	r.workLeft -= len(delta.Holds) + len(delta.Waits) + len(delta.Scope)
	movedTo := shardIDs(r.m.MovedTo(reg))
	var inv *lockv1.InventoryEvent
	size := 0
	startPart := func() {
		inv, size = &lockv1.InventoryEvent{
			Shard: uint32(r.shard), Registration: uint64(reg), Epoch: delta.Epoch, Part: uint32(len(parts)),
			MovedToShards: movedTo,
		}, 0
		parts = append(parts, inv)
	}
	reserve := func(name string) {
		if size += len(name) + listedOverhead; size > r.cfg.Limits.InventoryBytes {
			inv.More = true
			startPart()
		}
	}
	startPart()
	for _, h := range delta.Holds {
		reserve(h.Name)
		inv.Holds = append(inv.Holds, &lockv1.InventoryHold{
			Seq: h.Acquire.Seq, Name: h.Name, Token: uint64(h.Token), Incoming: h.Incoming,
		})
	}
	for _, x := range delta.Waits {
		reserve(x.Name)
		inv.Waits = append(inv.Waits, &lockv1.InventoryWait{Seq: x.Acquire.Seq, Name: x.Name, Incoming: x.Incoming})
	}
	if isDelta {
		inv.Delta = &lockv1.InventoryDelta{Scope: delta.Scope, Checksum: delta.Checksum}
	}
	return parts
}
