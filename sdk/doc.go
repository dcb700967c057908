// Package mortise is the Go client for the Mortise distributed lock service.
//
//	client, err := mortise.Open(ctx, mortise.Config{Endpoints: []string{"127.0.0.1:7420"}})
//	...
//	grant, err := client.Lock(ctx, "invoice/INV-55102")
//	if err != nil {
//		return err
//	}
//	defer grant.Release(ctx)
//	// Work under grant.Context() and pass grant.Token() to the protected resource.
//
// The client renews leases, reconnects and fails over between gateways in the background. If a lock is lost,
// [Grant.Context] is cancelled with a [*LostError] as its cause. A lost lock is never reacquired
// automatically.
//
// For a cluster with TLS, set [Config.TLSFiles], or start from [ConfigFromEnv].
//
// # Choosing a method
//
//   - Mutex: [Client.Lock], [Client.TryLock] or [Client.Do].
//   - Read-write lock: [Client.RLock] or [Client.TryRLock] for readers, and Lock for writers.
//   - Semaphore: [Client.Acquire] or [Client.TryAcquire].
//   - Several mutexes at once: [Client.LockAll] or [Client.TryLockAll].
//   - Leader election: [Client.Campaign] for candidates, and [Client.Observe] to find the leader.
//   - A periodic job on one of many hosts: TryLock with [WithMinHold].
//   - Work that another process finishes: [Client.Reserve], then [Client.Claim].
//   - Inspection: [Client.Describe], [Client.Watch] and [Client.List].
//
// # Fast locks
//
// A lock that only avoids duplicate work, such as a cache rebuild, can skip consensus:
//
//	grant, err := client.TryLock(ctx, "cache/home", mortise.WithTier(mortise.Fast))
//
// A [Fast] lock is exclusive, has its own TTL ([WithLockTTL]) and is not fenced. A failover or a migration drops the
// lock, and another client can acquire it before the holder's next renewal reports the loss. Only the waiters at one
// gateway are ordered. A strict acquire never falls back to the fast tier. Names that an admin has made strict-only
// fail with [ErrStrictOnly]. Package redislock lets fast locks bypass the gateways.
//
// # Fencing
//
// A process can pause at any instruction, for example in a stopped container. If the pause outlasts its
// lease, its next write may happen while another client holds the lock. Only the protected resource can prevent that
// write, by rejecting any [Token] lower than the highest token that it has seen. Package
// [github.com/mortise-lock/mortise/sdk/fence] implements this check for SQL databases and HTTP services. For a resource
// that cannot check tokens, send an idempotency key from package idem. If the resource supports neither tokens nor
// keys, [WithLockDelay] reduces the risk.
//
// Tokens are comparable only within one lock name. Concurrent holders of a shared or counted lock have
// different tokens, so among them a lower token does not indicate a stale holder.
//
// # Loss detection
//
// [Grant.Err] and the grant's context read the clock on every call. They report an expired lease before the
// server can grant the lock to another client, provided that clock drift is within Config.DriftPPM. On Linux
// and macOS the clock includes time during which the host was suspended; on other systems it may not.
//
// A forced release, a release by token and a session revocation take effect on the server first, so the next
// holder may start before this client is notified.
//
// # Outages
//
// By default, an outage that outlasts a lease loses the lock. With [WithMaxSuspend] the work pauses instead, and with
// [WithContinueFenced] the work continues.
//
// # Sessions
//
// Every grant belongs to a [Session], which renews its lease: the client's default session, or a session from
// [Client.NewSession]. A session survives an outage. Its grants are lost or suspended at their deadlines, and its
// blocked acquires continue when the cluster is reachable again.
//
// # Metrics, traces and tests
//
// Config.Hook observes acquires and grants; see [Hook]. Package mortisetest provides an in-memory server on which a
// test can make a client lose its locks.
//
// # Panics in callbacks
//
// A panic in a hook, a [WithOnSuspect] function, the logger, the credentials or the fast backend is recovered and
// written to the standard logger. A panic in the credentials or the fast backend also fails the attempt that caused the
// call. A panic in a function of [Grant.Do], [Candidate] or [WithOnQueued] is not recovered.
//
// # Overload
//
// An overloaded cluster rejects new acquires and keeps renewing leases. Try methods return the rejection as
// [ErrQuota]; blocking methods retry until their context ends.
package mortise
