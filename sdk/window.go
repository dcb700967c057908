package mortise

import (
	"context"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
)

// windowRecovery is the time without a rejection after which a window regains its full size.
const windowRecovery = 5 * time.Second

// window paces the attempts of blocked callers. It is a FIFO semaphore whose size adapts like a congestion window: each
// rejection for lack of capacity shrinks it to fewer slots than are in use, and each admission adds one. Callers beyond
// the window use no CPU, so the rate of rejections does not grow with their number. It is safe for concurrent use.
type window struct {
	slots chan struct{} // has an element for each slot that is in use or withheld

	mu        sync.Mutex
	withheld  int
	rejection error       // the latest one; nil at full size
	recovery  *time.Timer // nil before the first rejection
}

func newWindow(size int) *window { return &window{slots: make(chan struct{}, size)} }

// take waits for a slot, which the caller must return with done. If ctx ends first, it returns the reason for the wait.
func (w *window) take(ctx context.Context) error {
	select {
	case w.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.rejection != nil {
		return w.rejection
	}
	return ErrUnavailable
}

// isCongestion reports whether err rejects an operation for overload or for a limit of the gateway. Other failures,
// such as a quota or a shard's limit, may concern only some names.
func isCongestion(err error) bool {
	e, ok := compat.AsType[*serviceError](err)
	if !ok {
		return false
	}
	r := e.detail.GetReason()
	return r == reason.Overloaded || r == reason.LimitReached && e.detail.GetShard() == 0
}

// done returns the slot of an attempt that ended with err.
func (w *window) done(err error) {
	if isCongestion(err) {
		time.AfterFunc(shedSlotDelay, func() { w.shrink(err) })
		return
	}
	<-w.slots
	if err == nil {
		w.grow(1)
	}
}

func (w *window) grow(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; n > 0 && w.withheld > 0; n-- {
		w.withheld--
		<-w.slots
	}
	if w.withheld == 0 {
		w.rejection = nil
	}
}

// shrink withholds the caller's slot and all unused ones, but leaves the window at least one slot.
func (w *window) shrink(rejection error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.rejection = rejection; w.recovery == nil {
		w.recovery = time.AfterFunc(windowRecovery, func() { w.grow(cap(w.slots)) })
	}
	w.recovery.Reset(windowRecovery)
	for w.withheld < cap(w.slots)-1 {
		w.withheld++
		select {
		case w.slots <- struct{}{}:
		default:
			return
		}
	}
	<-w.slots
}
