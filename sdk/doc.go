// Package mortise takes locks from a Mortise cluster.
//
//	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
//	...
//	grant, err := client.Lock(ctx, "invoice/INV-55102")
//	if err != nil {
//		return err
//	}
//	defer grant.Release(ctx)
//	// grant.Token() goes to whatever the lock protects; see package fence.
//
// Renewal, reconnecting and going on at another gateway are automatic, and
// last until Release. Every acquire returns a new Grant; a Grant is never
// re-locked. When protection ends, the context of the grant ends, with a
// *LostError as its cause.
//
// # Which one to take
//
//	one at a time                            Lock, TryLock, Do
//	many readers or one writer               RLock, TryRLock, Lock
//	up to N at a time                        Acquire
//	the resource can check a token           Lock, TryLock or Do, with package fence
//	the resource cannot                      any of these WithLockDelay
//	one liveness scope per worker            NewSession
//
// # What a lock cannot do
//
// A process may stand still at any instruction: garbage collection, a stopped
// container, a suspended host. It may hold a lock, stand still for longer than
// the session's TTL, and go on with its next write without having looked at
// anything, while another client has the lock. No lock service can prevent
// that write. A token can: each grant of a name has a larger one, so a store
// that rejects a smaller token than it has seen rejects that write. What the
// SDK does is to tell of the loss before the service can grant the lock to
// another, by a clock that runs on while the host is suspended, whenever
// Grant.Err, Grant.Context or a context's Err is looked at.
//
// Tokens compare within one name only, and order only those who exclude each
// other: of two holders of a shared or counted lock the older is no less a holder.
//
// # Sessions
//
// A client has a session of its own; all its grants live and die with it. A
// Session without contact does not end: grants are lost at their deadlines,
// and acquires go on when the service is back. Client.Close frees everything.
//
// While a session waits for one lock for minutes, it can take about 270 others per
// second in each shard (65,536 in four minutes). Further acquires are delayed or fail
// with ErrQuota, so a busy worker should give long waits a session of their own.
//
// # Overload
//
// An overloaded cluster rejects new acquires and keeps renewing leases. Try methods
// return the rejection as ErrQuota; blocking methods retry until their context ends.
package mortise
