package disk

import (
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
)

// tombstones holds, per shard, the lowest replica ID that may still be created. It is safe for concurrent
// use.
type tombstones struct {
	mu   sync.Mutex
	next map[shard.ID]uint64
}

func (t *tombstones) get(id shard.ID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.next[id]
}

func (t *tombstones) set(id shard.ID, next uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.next == nil {
		t.next = map[shard.ID]uint64{}
	}
	t.next[id] = next
}

// Destroyed implements logstore.Store.
func (s *Store) Destroyed(id shard.ID, replica uint64) bool { return replica < s.tombs.get(id) }

func decodeTombstone(key, value []byte) (uint64, error) {
	r := unseal(key, value)
	next := r.uvarint("replica")
	if err := r.end(); err != nil {
		return 0, err
	}
	if next < 2 {
		return 0, fmt.Errorf("invalid tombstone %d", next)
	}
	return next, nil
}

// addDestroy adds the deletion of a replica's keys, and its tombstone, to b.
func (s *Store) addDestroy(b *pebble.Batch, c *encoder, a *logstore.Append, r *replica) error {
	if r == nil || r.id != a.Replica {
		return fmt.Errorf("%w: shard %d: cannot destroy unknown replica %d", logstore.ErrInvalid, a.Shard, a.Replica)
	}
	if err := c.delete(b, a.Shard, r.truncated+1, r.last); err != nil {
		return err
	}
	for _, prefix := range []byte{prefixHard, prefixBase} {
		c.key = shardKey(c.key[:0], prefix, a.Shard)
		if err := b.Delete(c.key, nil); err != nil {
			return err
		}
	}
	c.key, c.value = shardKey(c.key[:0], prefixTomb, a.Shard), appendNumber(c.value[:0], a.Replica+1)
	if err := b.Set(c.key, seal(c.key, c.value), nil); err != nil {
		return err
	}
	delete(s.shards, a.Shard)
	s.tombs.set(a.Shard, a.Replica+1)
	return nil
}
