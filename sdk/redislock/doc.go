// Package redislock stores fast locks in Redis. Gateways use the package when they are configured with Redis, and an
// application can set this package's backend as mortise.Config.FastBackend to bypass the gateways. The package is
// separate so that other users of the SDK do not link go-redis. docs/use/tiers.md explains when to store locks in
// Redis.
//
// # Keys
//
// A lock is a string key. The key is the full lock name, the value is the hold's token in decimal, and the expiry is
// the TTL. An acquire is SET NX PX; scripts extend or delete the key only if its value is the caller's token. This is
// the single-instance scheme of the Redis documentation, so these locks and those of other libraries that follow the
// scheme exclude each other. A key of any other type or value, or without an expiry, counts as held by an unknown
// holder, and is never modified.
//
// # Primaries
//
// The primaries are independent, and each name belongs to one of them, chosen by rendezvous hashing (Thaler and
// Ravishankar, 1998). There is no quorum: a primary that restarts, evicts a key, or fails over to a replica that lacks
// the key allows a second holder until the first holder's next renewal. Redis Cluster is not supported.
//
// All operations on a primary share one connection. If the connection breaks or leads to a Redis replica, the
// operations are repeated once on a new connection. If the second attempt fails too, or the primary does not respond
// within Config.Timeout, the primary is marked down. Operations on that primary's names then fail immediately, until a
// background probe succeeds. These operations are never sent to another primary, because clients that disagree about
// the failure would then grant the same lock.
//
// The server must be Redis 6 or later. An ACL user needs the commands SET, GET, DEL, PTTL, PEXPIRE, EVAL and PING,
// and SELECT if Config.DB is not 0.
package redislock
