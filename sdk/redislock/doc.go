// Package redislock stores fast locks in Redis. Gateways use it when they are configured with Redis, and an
// application can set it as mortise.Config.FastBackend to bypass the gateways. It is a separate package so that other
// users of the SDK do not link go-redis. See docs/use/tiers.md for when to use it.
//
// # Keys
//
// A lock is a string key. The key is the full lock name, the value is the hold's token in decimal, and the expiry is
// the TTL. An acquire is SET NX PX; scripts extend or delete the key only if it has the token. This is the
// single-instance scheme of the Redis documentation, so these locks and those of other libraries that follow it exclude
// each other. A key of any other type or value, or without an expiry, counts as held by an unknown holder, and is never
// modified.
//
// # Primaries
//
// The primaries are independent, and each name belongs to one of them, chosen by rendezvous hashing (Thaler and
// Ravishankar, 1998). There is no quorum: a primary that restarts, evicts a key, or fails over to a replica that lacks
// the key allows a second holder until the first one's next renewal. Redis Cluster is not supported.
//
// All operations on a primary share one connection. If that breaks or leads to a replica, they are repeated once on a
// new one. If that fails too, or the primary does not respond within Config.Timeout, it is marked down.
// Operations on its names then fail immediately, until a background probe succeeds. They are never sent to another
// primary, because clients that disagree about the failure would then grant the same lock.
//
// The server must be Redis 6 or later. An ACL user needs the commands SET, GET, DEL, PTTL, PEXPIRE, EVAL and PING,
// and SELECT if Config.DB is not 0.
package redislock
