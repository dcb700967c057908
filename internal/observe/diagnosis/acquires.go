package diagnosis

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Acquire is a hold or a wait of one session.
type Acquire struct {
	Name, Client string
	Mode         lockv1.Mode
	// Token is 0 for a wait. HeldBy and HolderSession then name the lock's first holder, if it has one.
	Token                 uint64
	HeldBy, HolderSession string
	// ForMS is the duration of the hold or wait so far, and Waiters the length of the lock's queue.
	ForMS, Waiters uint64
	// Pool is set for a caller of the pool whose turn is Name. Even the holder of the turn waits, and First marks it.
	Pool, First bool
}

// Acquires returns the waits and then the holds of a session, from the locks that a List for that session returned.
func Acquires(session string, locks []*lockv1.DescribeResponse) []Acquire {
	var waits, holds []Acquire
	for _, l := range locks {
		pool, first := lockv1.IsTurn(l.Name), -1
		if pool {
			first, l = len(l.Holders)-1, asQueue(l)
		}
		for i, w := range l.Queue {
			a := Acquire{
				Name: l.Name, Client: w.Client, Mode: w.Mode, ForMS: w.WaitingMs, Waiters: l.Waiters, Pool: pool,
				First: i <= first,
			}
			if len(l.Holders) > 0 {
				a.HeldBy, a.HolderSession = l.Holders[0].Client, l.Holders[0].Session
			}
			if w.Session == session {
				waits = append(waits, a)
			}
		}
		for _, h := range l.Holders {
			if h.Session == session {
				holds = append(holds, Acquire{
					Name: l.Name, Client: h.Client, Mode: h.Mode, Token: h.Token, ForMS: h.HeldForMs,
					Waiters: l.Waiters,
				})
			}
		}
	}
	return append(waits, holds...)
}

// TruncatedLocks returns the names of the locks in which Acquires may omit holds or waits of the session. A List has at
// most shard.MaxHoldersShown of each for a lock, and does not say whose the others are.
func TruncatedLocks(session string, locks []*lockv1.DescribeResponse) (names []string) {
	const full = shard.MaxHoldersShown
	for _, l := range locks {
		// The holders are either all the session's own, or none of them is.
		holds := len(l.Holders) >= full && l.Holders[0].Session == session && l.HoldersOmitted > 0
		waits := len(l.Queue) >= full && l.Waiters > uint64(len(l.Queue))
		if holds || waits {
			names = append(names, l.Name)
		}
	}
	return names
}
