package disk

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/mortise-lock/mortise/node/logstore"
)

// maxUnsynced is the number of appends without NeedSync after which the writer forces a sync.
const maxUnsynced = 1 << 14

// Submit queues appends without blocking on the disk. It does nothing after Close or a failure. An invalid
// append fails the store with logstore.ErrInvalid.
func (s *Store) Submit(appends []logstore.Append) {
	if len(appends) == 0 {
		return
	}
	if !s.loaded.Load() {
		s.fail(fmt.Errorf("%w: Submit before Load", logstore.ErrInvalid))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing || s.Failed() != nil {
		return
	}
	s.queue = append(s.queue, appends...)
	s.wake.Broadcast()
}

// runWriter is the writer goroutine.
func (s *Store) runWriter() {
	defer close(s.writerDone)
	err := func() (err error) {
		defer s.recoverPanic(&err)
		return s.writeLoop()
	}()
	if err != nil {
		s.fail(err)
	}
}

// writeLoop writes, syncs and acknowledges batches until Close or a failure. Only one batch is in flight, so
// appends that arrive during a sync share the next one, and no sync starts after a failed one.
func (s *Store) writeLoop() error {
	var (
		enc encoder
		// unsynced holds the written appends that await the next sync.
		unsynced []logstore.Append
	)
	for {
		s.mu.Lock()
		for s.Failed() == nil && len(s.queue) == 0 && !s.closing {
			s.wake.Wait()
		}
		if s.Failed() != nil {
			s.mu.Unlock()
			return nil
		}
		closing := s.closing && len(s.queue) == 0
		appends := s.nextBatch()
		s.mu.Unlock()

		if closing && len(unsynced) == 0 {
			return nil
		}
		sync := closing || len(unsynced)+len(appends) > maxUnsynced
		size := 0
		for i := range appends {
			size += appendSize(&appends[i])
			sync = sync || appends[i].NeedSync
		}
		b := s.db.NewBatchWithSize(size + 256)
		for i := range appends {
			if err := s.addAppend(b, &enc, &appends[i]); err != nil {
				return err
			}
		}
		s.seq++
		enc.value = appendNumber(enc.value[:0], s.seq)
		if err := b.Set(keySeq, seal(keySeq, enc.value), nil); err != nil {
			return err
		}
		unsynced = append(unsynced, appends...)
		if !sync {
			if err := s.wal.write(s.db, false, func() error { return s.db.Apply(b, pebble.NoSync) }); err != nil {
				return err
			}
			if err := b.Close(); err != nil {
				return err
			}
			continue
		}
		if err := s.sync(b); err != nil {
			return err
		}
		if s.opts.OnSynced != nil {
			s.opts.OnSynced(unsynced)
		}
		unsynced = nil
		if err := b.Close(); err != nil {
			return err
		}
	}
}

// sync writes a batch and waits until it and all earlier batches are durable.
func (s *Store) sync(b *pebble.Batch) error {
	s.syncs.begin()
	err := s.wal.write(s.db, true, func() error {
		if err := s.db.ApplyNoSyncWait(b, pebble.Sync); err != nil {
			return err
		}
		if err := b.SyncWait(); err != nil {
			return fmt.Errorf("the log could not be synced to disk: %w", err)
		}
		return s.Failed()
	})
	if err != nil {
		return err
	}
	latency := s.syncs.end()
	if s.opts.ObserveSync != nil {
		s.opts.ObserveSync(latency)
	}
	return s.marks.advance(s.seq)
}

// nextBatch dequeues about maxBatchBytes of appends; a larger append is returned alone. s.mu must be held.
func (s *Store) nextBatch() []logstore.Append {
	n, size := 0, 0
	for n < len(s.queue) && (n == 0 || size < maxBatchBytes) {
		size += appendSize(&s.queue[n])
		n++
	}
	if n > 1 && size > maxBatchBytes {
		n-- // the last one did not fit
	}
	for n > 0 && n < len(s.queue) && s.queue[n-1].Destroy && s.queue[n].Shard == s.queue[n-1].Shard {
		n++ // keep a Destroy and the replacement replica in one batch, or a crash could lose the shard's state
	}
	appends := slices.Clone(s.queue[:n])
	s.queue = slices.Delete(s.queue, 0, n)
	return appends
}

func (s *Store) addAppend(b *pebble.Batch, enc *encoder, a *logstore.Append) error {
	r := s.shards[a.Shard]
	if next := s.tombs.get(a.Shard); a.Replica < next {
		return fmt.Errorf("%w: shard %d, replica %d: replicas below %d were destroyed here",
			logstore.ErrInvalid, a.Shard, a.Replica, next)
	}
	if a.Destroy {
		return s.addDestroy(b, enc, a, r)
	}
	p, err := r.plan(a)
	if err != nil {
		return err
	}
	if err := enc.write(b, a, &p); err != nil {
		return err
	}
	if r == nil {
		r = new(replica)
		s.shards[a.Shard] = r
	}
	*r = p.next
	return nil
}

// Close syncs and acknowledges all submitted appends and closes the store. After a failure it only returns
// the error: Pebble cannot be closed safely, so its goroutines and the directory lock remain until the
// process exits.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closing {
		s.mu.Unlock()
		return nil
	}
	s.closing = true
	s.wake.Broadcast()
	s.mu.Unlock()
	defer s.stalls.close()
	close(s.marks.stop)
	for _, done := range []chan struct{}{s.writerDone, s.marks.done} {
		select {
		case <-done:
		case <-s.failure.done:
		}
	}
	if err := s.Failed(); err != nil {
		return err
	}
	return s.guard(s.closePebble)
}

// closePebble flushes before closing. This moves all data from the WAL to sstables, where damage cannot be
// mistaken for a torn write.
func (s *Store) closePebble() error {
	err := s.db.Flush()
	if err == nil {
		err = s.writeWatermark(watermarkFile, s.seq)
	}
	if s.Failed() != nil {
		return s.Failed()
	}
	s.closeMu.Lock() // never unlocked, so that later calls cannot use the closed database
	return s.annotate(cmp.Or(err, s.marks.live.Close(), s.db.Close(), s.lock.Close()))
}
