package checker

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// Options configure Check. The zero value checks safety only; the time limits enable the liveness checks.
type Options struct {
	// ServeWithin limits the time from a Healed event to a grant in each of Shards. Zero disables the check.
	ServeWithin history.Time
	// Shards lists the shards that must serve. Nil means all lock shards that appear in Applied events.
	Shards []uint32
	// FreeWithin is the time allowed, beyond the session's TTL and with no fault active, to free the holds of
	// dead sessions and orphaned holds, and to grant a free lock to a waiter. It must exceed the sum of an
	// election, the latency of a cancel and the longest lock-delay or minimum hold in use. Zero disables these checks.
	FreeWithin history.Time
	// ForgivePaused treats a client as not acting as holder while it is paused. Set it if the observer cannot
	// tell when a paused client's lease ran out and so records BeliefEnds only when the client resumes.
	ForgivePaused bool
	// ForcesMarked states that the history has a Forced event wherever a ForceRelease or Revoke ended a hold. Only
	// those events then excuse an overlap. Otherwise a call without a definite outcome excuses all later holds in its
	// scope.
	ForcesMarked bool
	// MaxViolations limits the length of the result. The default is 20.
	MaxViolations int
	// MaxSteps limits each linearizability search. A lock's history is cut into windows of consecutive
	// operations, with one search per window. A search that reaches the limit has proved nothing, so it is reported
	// as a violation of the check "undecided". The default is 1,000,000.
	MaxSteps int
	// Stats, if set, is filled in.
	Stats *Stats
}

// Stats count the items that Check examined.
type Stats struct {
	Locks, Grants, Describes, Beliefs, Writes int
	// Orphans are holds that appear in a Describe result but were returned by no acquire.
	Orphans int
	// Windows counts the linearizability searches, and Steps their total steps.
	Windows, Steps int
}

// Violation is a broken guarantee, with the events that prove it.
type Violation struct {
	// Promise is P1 to P10 of ARCHITECTURE.md, "serve" for liveness, or "history" for a malformed history.
	Promise string
	// Check is the id of the check that found it (see Checks).
	Check string
	At    history.Time
	// Text describes the violation.
	Text string
	// Events are indexes into the history, in ascending order.
	Events []int
}

func (v Violation) String() string { return v.Promise + " (" + v.Check + "): " + v.Text }

// Checks maps the ID of each check to the property that it verifies.
var Checks = map[string]string{
	"history": "The history is well formed (see package history).",
	"belief":  "Clients act as holders of a lock concurrently only if their modes and permits allow it.",
	"token":   "Each token is granted once and exceeds every token observed before its acquire was invoked.",
	"fence":   "The fenced store accepts a write if and only if it has seen no greater token.",
	"held": "A hold excludes conflicting holds and appears in every describe from its grant to its end, and in " +
		"none after.",
	"order":    "The grants, hold ends and describes of each lock are linearizable.",
	"min-hold": "No lock is granted during a minimum hold that was neither cancelled nor force-released.",
	"notice":   "A client stops acting as holder within one TTL after a force has ended its hold.",
	"value":    "A describe shows each hold with the value of its acquire.",
	"fifo":     "An acquire invoked after another was acknowledged as queued is granted after it, except a claim.",
	"orphan": "Every hold stems from an acquire, and a hold that its client abandoned or never received is " +
		"freed in time.",
	"reservation": "A reservation excludes all but its claims for its duration and each acknowledged extension, " +
		"unless it is ended.",
	"claim":     "A claim is granted only with the token and key of a reservation that has not ended.",
	"stuck":     "With no fault active, a free lock is granted to a waiter in time.",
	"death":     "A dead session's holds are freed within its TTL plus FreeWithin.",
	"baseline":  "No state remains after all clients have gone.",
	"same-hash": "Replicas have equal states at equal indexes.",
	"undecided": "Every linearizability search finishes within MaxSteps.",
	"serve":     "Every shard grants a lock within ServeWithin after faults are healed.",
}

// Check returns the violations in a history, ordered by time. It is deterministic and takes O(n log n) time
// for n events. Each counted hold adds time linear in the changes of the limits that match its lock.
func Check(events []history.Event, opts Options) []Violation {
	if opts.MaxViolations <= 0 {
		opts.MaxViolations = 20
	}
	if opts.MaxSteps <= 0 {
		opts.MaxSteps = 1_000_000
	}
	if opts.Stats == nil {
		opts.Stats = &Stats{}
	}
	*opts.Stats = Stats{}
	x := newIndex(events, opts)
	x.checkCluster()
	x.checkFencing()
	for _, l := range x.order {
		bad := len(x.violations)
		x.checkBeliefs(l)
		x.checkTokens(l)
		x.checkValues(l)
		x.checkFIFO(l)
		x.checkReservations(l)
		x.checkOrphans(l)
		x.checkStuckWaiters(l)
		if len(x.violations) == bad { // checkHolds would duplicate a violation that the checks above found
			x.checkHolds(l)
		}
	}
	slices.SortStableFunc(x.violations, func(a, b Violation) int { return cmp.Compare(a.At, b.At) })
	return x.violations[:min(len(x.violations), opts.MaxViolations)]
}
