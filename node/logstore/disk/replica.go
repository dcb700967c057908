package disk

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
)

// rangeDeleteThreshold is the entry count above which a range tombstone replaces point deletes. It is high
// because opening an sstable reads all of its range tombstones.
const rangeDeleteThreshold = 100_000

// replica caches a log's bounds, so that the writer can validate an append and find obsolete keys without
// reading.
type replica struct {
	id   uint64
	hard logstore.HardState
	// The stored entries have the indexes (truncated, last].
	base            logstore.Base
	truncated, last uint64
}

// writePlan is a replica's state after an append, and the writes needed to reach it.
type writePlan struct {
	next replica
	// del holds inclusive index ranges to delete: a truncated prefix and an overwritten suffix.
	del [2][2]uint64
	// base and hard are set if the Base and the HardState, respectively, must be written.
	base, hard bool
}

// plan validates an append and computes the replica's next state and the keys to write. r is nil for a new
// replica. Errors wrap logstore.ErrInvalid.
func (r *replica) plan(a *logstore.Append) (p writePlan, err error) {
	bad := func(format string, args ...any) (writePlan, error) {
		return p, fmt.Errorf("%w: shard %d, replica %d: %s",
			logstore.ErrInvalid, a.Shard, a.Replica, fmt.Sprintf(format, args...))
	}
	fresh := r == nil
	if !fresh {
		p.next = *r
	}
	n := &p.next
	if a.Replica == 0 {
		return bad("replica ID is 0")
	}
	if fresh || n.id != a.Replica {
		if a.Base == nil || a.HardState == nil || !fresh && !a.ResetLog {
			return bad("a new replica needs Base and HardState, and ResetLog to replace replica %d", n.id)
		}
		n.id = a.Replica
	}
	if a.Base != nil {
		if !a.ResetLog && !fresh && a.Base.Index < n.base.Index {
			return bad("base %d is before base %d", a.Base.Index, n.base.Index)
		}
		n.base, p.base = *a.Base, true
	} else if a.ResetLog {
		return bad("ResetLog without Base")
	}
	if fresh || a.ResetLog {
		p.del[0] = [2]uint64{n.truncated + 1, n.last}
		n.truncated, n.last = n.base.Index, n.base.Index
	}
	if a.TruncateTo > n.truncated {
		if a.TruncateTo > n.base.Index {
			return bad("truncation to %d is past the base %d", a.TruncateTo, n.base.Index)
		}
		p.del[0] = [2]uint64{n.truncated + 1, min(a.TruncateTo, n.last)}
		n.truncated, p.base = a.TruncateTo, true
	}
	if len(a.Entries) > 0 {
		first := a.Entries[0].GetIndex()
		if first <= n.truncated || first > n.last+1 {
			return bad("entries begin at %d but the log is %d to %d", first, n.truncated+1, n.last)
		}
		for i, e := range a.Entries {
			if e.GetIndex() != first+uint64(i) {
				return bad("entry %d follows entry %d", e.GetIndex(), first+uint64(i)-1)
			}
		}
		end := first + uint64(len(a.Entries)) - 1
		if end < n.last {
			p.del[1] = [2]uint64{end + 1, n.last}
		}
		n.last = end
	}
	if a.HardState != nil {
		n.hard = *a.HardState
	}
	p.hard = a.HardState != nil || p.base
	if n.hard.Commit < n.base.Index || n.hard.Commit > n.last {
		return bad("commit index %d would not be within base %d and last index %d", n.hard.Commit, n.base.Index, n.last)
	}
	return p, nil
}

// encoder writes appends to a Pebble batch, reusing its buffers.
type encoder struct {
	key, value []byte
}

// write adds an append's deletes and sets to b.
func (c *encoder) write(b *pebble.Batch, a *logstore.Append, p *writePlan) error {
	for _, d := range p.del {
		if err := c.delete(b, a.Shard, d[0], d[1]); err != nil {
			return err
		}
	}
	for _, e := range a.Entries {
		op := b.SetDeferred(entryKeyLen, entrySize(e))
		entryKey(op.Key[:0], a.Shard, e.GetIndex())
		seal(op.Key, appendEntry(op.Value[:0], e))
		if err := op.Finish(); err != nil {
			return err
		}
	}
	if p.base {
		var err error
		c.key = shardKey(c.key[:0], prefixBase, a.Shard)
		c.value, err = appendBase(c.value[:0], p.next.id, p.next.truncated, &p.next.base)
		if err != nil {
			return fmt.Errorf("shard %d: configuration cannot be encoded: %w", a.Shard, err)
		}
		if err := b.Set(c.key, seal(c.key, c.value), nil); err != nil {
			return err
		}
	}
	if p.hard {
		c.key = shardKey(c.key[:0], prefixHard, a.Shard)
		c.value = appendHardState(c.value[:0], p.next.hard)
		return b.Set(c.key, seal(c.key, c.value), nil)
	}
	return nil
}

// delete removes the entries in [from, to].
func (c *encoder) delete(b *pebble.Batch, s shard.ID, from, to uint64) error {
	if from == 0 || from > to {
		return nil
	}
	c.key = entryKey(c.key[:0], s, from)
	if to-from >= rangeDeleteThreshold {
		return b.DeleteRange(c.key, entryKey(nil, s, to+1), nil)
	}
	for i := from; i <= to; i++ {
		c.key = entryKey(c.key[:0], s, i)
		if err := b.Delete(c.key, nil); err != nil {
			return err
		}
	}
	return nil
}

// appendSize estimates the size of an append in a batch, in bytes.
func appendSize(a *logstore.Append) int {
	n := 64
	for _, e := range a.Entries {
		n += entryKeyLen + entrySize(e) + 4
	}
	return n
}
