package disk

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/mortise-lock/mortise/node/logstore"
)

// failure records the store's first fatal error.
type failure struct {
	once sync.Once
	err  atomic.Pointer[error]
	// done is closed when err is set.
	done chan struct{}
	// opened is set when Open succeeds. Later errors go to OnFatal instead of Open's caller.
	opened atomic.Bool
	// annotated is set if err already includes the directory and a remedy.
	annotated atomic.Bool
}

// Failed returns the store's fatal error, or nil. It never blocks.
func (s *Store) Failed() error {
	if p := s.failure.err.Load(); p != nil {
		return *p
	}
	return nil
}

// fail permanently fails the store; only the first call has an effect. It may run with Pebble's locks held,
// so it acquires no store lock.
func (s *Store) fail(err error) {
	s.failure.once.Do(func() {
		err = markCorrupt(err)
		if s.failure.opened.Load() {
			err = s.annotate(err)
			s.failure.annotated.Store(true)
		}
		s.failure.err.Store(&err)
		close(s.failure.done)
		if s.failure.opened.Load() {
			s.log.Error("log store failed; no further writes will be acknowledged", "error", err.Error())
			if s.opts.OnFatal != nil {
				s.opts.OnFatal(err)
			}
		}
		// Wake the writer from another goroutine, because the caller may hold mu.
		go func() {
			s.mu.Lock()
			s.wake.Broadcast()
			s.mu.Unlock()
		}()
	})
}

// markCorrupt makes Pebble's corruption errors wrap logstore.ErrCorrupt.
func markCorrupt(err error) error {
	if pebble.IsCorruptionError(err) && !errors.Is(err, logstore.ErrCorrupt) {
		return fmt.Errorf("%w: %w", logstore.ErrCorrupt, err)
	}
	return err
}

// guard runs f on a new goroutine and returns when f does or the store fails. Calls into Pebble need it
// because they block forever after a disk error.
func (s *Store) guard(f func() error) error {
	done := make(chan error, 1)
	go func() {
		var err error
		defer func() { done <- err }()
		defer s.recoverPanic(&err)
		err = f()
	}()
	select {
	case err := <-done:
		return err
	case <-s.failure.done:
		return s.Failed()
	}
}

// onBackgroundError fails the store after a flush or compaction error. It then blocks forever, to keep Pebble
// from retrying (invariant 5).
func (s *Store) onBackgroundError(err error) {
	if errors.Is(err, pebble.ErrCancelledCompaction) || errors.Is(err, pebble.ErrClosed) {
		return
	}
	s.fail(fmt.Errorf("flush or compaction failed: %w", err))
	select {}
}

// recoverPanic, when deferred, converts a panic into *err and fails the store. Pebble panics on some write
// errors.
func (s *Store) recoverPanic(err *error) {
	p := recover()
	if p == nil {
		return
	}
	if e, ok := p.(error); ok {
		*err = fmt.Errorf("writing the log failed: %w", e)
	} else {
		*err = fmt.Errorf("writing the log failed: %v", p)
	}
	s.fail(*err)
}

// pebbleLogger forwards Pebble's log. Its info level traces routine work, so it maps to debug.
type pebbleLogger struct{ s *Store }

func (l pebbleLogger) Infof(format string, args ...any) {
	l.s.log.Debug(fmt.Sprintf(format, args...), "from", "pebble")
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.s.log.Error(fmt.Sprintf(format, args...), "from", "pebble")
}

// Fatalf fails the store and blocks forever, because Pebble requires that it not return.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	for _, a := range args {
		if e, ok := a.(error); ok {
			err = fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), e)
		}
	}
	l.s.fail(err)
	select {}
}
