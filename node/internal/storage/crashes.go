package storage

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
)

// Crashes counts a node's crashes in a row. A crash leaves no record, so each run is stored as a crash in advance, and
// a graceful stop withdraws that record. It is safe for concurrent use.
type Crashes struct {
	Storage *Dir

	count   atomic.Uint64
	mu      sync.Mutex // orders the writes
	running bool
}

// Count returns the number of crashes since the node last stopped gracefully or became stable. It does not block.
func (c *Crashes) Count() uint64 { return c.count.Load() }

// Begin records the start of a run.
func (c *Crashes) Begin() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	stored, err := c.Storage.Log.Meta(MetaCrashes)
	if err != nil {
		return err
	}
	count, _ := binary.Uvarint(stored) // 0 without a record
	c.count.Store(count)
	c.running = true
	return c.store(count + 1)
}

// Stable forgets the earlier crashes. A crash of this run still counts.
func (c *Crashes) Stable() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running || c.count.Swap(0) == 0 {
		return nil
	}
	return c.store(1)
}

// End records a graceful stop.
func (c *Crashes) End() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running {
		return nil
	}
	c.running = false
	return c.store(0)
}

func (c *Crashes) store(count uint64) error {
	return c.Storage.Log.PutMeta(MetaCrashes, binary.AppendUvarint(nil, count))
}
