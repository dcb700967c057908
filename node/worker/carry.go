package worker

import (
	"fmt"

	"github.com/mortise-lock/mortise/shard"
)

// callOffAfter is how long a slice may be frozen until its destination, if it is near,
// is asked to reject it.
const callOffAfter = Time(1_000_000_000)

// carry is a frozen slice on its way to its destination.
type carry struct {
	migration uint64
	slice     uint32
	to        shard.ID
	names     int
	// paused is since when its names wait, since when this leader cares for it, and sent
	// when its first chunk left.
	paused, since, sent Time
	// export reads it, all of it if whole is set; have is how many chunks of this
	// reading the destination has.
	export *shard.Export
	whole  bool
	have   uint32
	// calledOff: nothing but a rejection is asked for.
	calledOff bool
	// fate is what became of it at the destination: imported or rejected.
	fate shard.SliceState
}

// carryOn decides what comes next for a frozen slice.
func (r *replica) carryOn(f *shard.FrozenSlice) {
	s := &r.source
	c := &s.carry
	if c.migration != f.Migration || c.slice != f.Slice {
		c.close()
		*c = carry{migration: f.Migration, slice: f.Slice, to: f.To, names: f.Names, paused: r.w.now, since: r.w.now}
		if s.frozeAt != 0 {
			c.paused = s.frozeAt
		}
		s.frozeAt, s.step, s.why = 0, nil, ""
	}
	h := &shard.Migration{ID: f.Migration, Below: f.Migration, Slice: f.Slice, Peer: f.To}
	switch {
	case c.fate == shard.SliceImported:
		r.proposeStep(shard.KindPurge, h)
	case c.fate == shard.SliceRejected:
		r.proposeStep(shard.KindUnfreeze, h)
	case mutantHastyCallOff && r.w.now-c.since >= callOffAfter:
		r.proposeStep(shard.KindUnfreeze, h)
	case !c.calledOff && r.w.now-c.since >= s.patience(callOffAfter):
		if s.why == "" {
			s.why = fmt.Sprintf("shard %d did not take names in in time", f.To)
		}
		r.callOff()
	case s.step != nil:
		r.askAgain()
	}
}

// readOn goes on with what takes reading, a part per step like lists: the slice that
// is frozen, or what is to be cut into slices.
func (r *replica) readOn() {
	s := &r.source
	c := &s.carry
	switch {
	case !r.leading || !r.ready || s.proposed || s.step != nil:
		return
	case c.migration != 0 && c.fate == shard.SliceUnknown && !c.calledOff:
		r.exportOn()
	case c.migration == 0 && s.trip != 0 && len(s.uncut) > 0:
		r.cutOn()
	default:
		return
	}
	if s.step == nil {
		r.w.scanning = append(r.w.scanning, r)
	}
}

// exportOn reads until the next chunk can be sent.
func (r *replica) exportOn() {
	s := &r.source
	c := &s.carry
	if c.export == nil {
		c.export = r.m.Export(c.migration, c.slice)
	}
	cmd, done := c.export.Next(scanPerStep)
	if cmd == nil || cmd.Migration.Chunk <= c.have {
		return
	}
	if c.whole = done; done {
		c.close()
	}
	if c.sent == 0 {
		c.sent = r.w.now
	}
	cmd.Migration.Generation, cmd.Migration.Below = s.generation, c.migration
	r.ask(c.to, shard.KindImport, cmd.Migration)
}

func (c *carry) close() {
	if c.export != nil {
		c.export.Close()
		c.export = nil
	}
}

// callOff asks the destination to reject the slice. Its answer decides.
func (r *replica) callOff() {
	c := &r.source.carry
	c.close()
	c.calledOff = true
	r.ask(c.to, shard.KindReject, &shard.Migration{ID: c.migration, Below: c.migration, Slice: c.slice, Peer: r.shard, Generation: r.source.generation})
}

// carried takes the destination's answer to an Import or a Reject.
func (r *replica) carried(x *step, res *shard.Result) {
	s, h := &r.source, res.Migration
	c := &s.carry
	switch {
	case h.Slice == shard.SliceImported:
		c.close()
		c.fate = h.Slice
		s.arrived(r.w.now - c.sent)
		pause := uint64(r.w.now - c.paused)
		r.w.counters.PauseSum += pause
		r.w.counters.PauseLongest = max(r.w.counters.PauseLongest, pause)
	case h.Slice == shard.SliceRejected:
		c.close()
		c.fate = h.Slice
	case x.kind == shard.KindReject:
		s.step = x // until it says one or the other
		s.why = fmt.Sprintf("shard %d does not settle a slice: %s", x.to, rejection(res))
	case res.Status == shard.StatusOK && h.Read == x.h.Read && !c.whole:
		c.have = h.Chunks
	case res.Status == shard.StatusOK || res.Status == shard.StatusNoEffect:
		// It has not got what was sent before this chunk: from the beginning.
		c.close()
		c.whole, c.have = false, 0
	default:
		s.why = fmt.Sprintf("shard %d can't take names in: %s", x.to, rejection(res))
		r.callOff()
	}
}

// purged: the slice is the destination's alone.
func (r *replica) purged(wished bool) {
	s := &r.source
	n := uint64(s.carry.names)
	r.w.counters.SlicesMoved++
	r.w.counters.NamesMoved += n
	if wished {
		s.moved += n
		s.names = max(s.names, s.moved)
		s.pause, s.why = 0, ""
	}
}

// rejection says in words why a shard did not do what a migration needs.
func rejection(res *shard.Result) string {
	switch res.Status {
	case shard.StatusLimit:
		return fmt.Sprintf("it has reached its limit %s of %d", res.LimitName, res.LimitValue)
	case shard.StatusNoMigration:
		return "it takes no part in the migration"
	case shard.StatusNotOwner:
		return "it does not own them"
	case shard.StatusOverlap:
		return "it owns some of them already"
	case shard.StatusFrozen:
		return "some of them are on their way already"
	}
	return fmt.Sprintf("it answered with status %d", res.Status)
}
