package admit

import (
	"math"
	"time"
)

const (
	// idleWindow is the window of a client that has made no recent call. A whole fleet may use it at the same moment.
	idleWindow = 4
	// MaxWindow bounds a Window.
	MaxWindow = 1024
	// growth is the number of calls that each recent reply adds, so a window triples per round trip.
	growth = 2
	// replyMemory is about the time for which a reply counts. A window grows less as round trips approach that time.
	replyMemory = 500 * time.Millisecond
	// halvingWait is the wait that halves a window. Twice that wait leaves a third, and so on. A steeper curve makes
	// the windows of a few busy clients oscillate (TestScaleSaturation).
	halvingWait = 100 * time.Millisecond
	// recovery is the time in which a window forgets a wait, as a multiple of that wait.
	recovery = 4
)

// Window computes how many calls a client may have unanswered. While the client's calls do not wait, the window grows
// with the rate of its replies, so distance does not slow a client. As the calls wait longer, the window shrinks to
// one. Only the client's own calls count, so another account's backlog does not slow the client. The zero value is
// ready to use.
type Window struct {
	replies   float64 // as of repliedAt
	repliedAt Time
	calmAt    Time // when all waits will be forgotten
}

// Replied records the first reply to a call.
func (w *Window) Replied(now Time) { w.replies, w.repliedAt = w.recentReplies(now)+1, now }

// Waited records that a call has waited for so long in the gateway's queues.
func (w *Window) Waited(d time.Duration, now Time) {
	w.calmAt = max(w.calmAt, now+recovery*min(d, MaxWait))
}

// Size returns the window, which is at least 1.
func (w *Window) Size(now Time) int {
	size := (idleWindow + growth*w.recentReplies(now)) / (1 + float64(w.recentWait(now))/float64(halvingWait))
	return int(min(max(math.Round(size), 1), MaxWindow))
}

// Throttled reports whether waits have shrunk the window to less than half.
func (w *Window) Throttled(now Time) bool { return w.recentWait(now) > halvingWait }

func (w *Window) recentWait(now Time) time.Duration { return max(w.calmAt-now, 0) / recovery }

func (w *Window) recentReplies(now Time) float64 {
	return w.replies * max(1-float64(now-w.repliedAt)/float64(replyMemory), 0)
}
