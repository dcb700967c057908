// Package quota is the logic of the limits per client, lock name and prefix. It is pure: time is an argument, and no
// type is safe for concurrent use except the immutable Table. docs/operate/quotas.md describes the behavior and its
// bounds.
//
//   - Table resolves the configured quotas to the Limits of one Subject.
//   - Bucket is the rate limiter of all scopes. A lock's bucket is at its shard's leader, which sees all its acquires.
//   - Meter enforces the quotas of clients and prefixes at a gateway, without a round trip.
//   - Ledger, at a node, sums the reports of all gateways. Each Meter exchanges a report with the ledgers once per
//     SyncInterval. Several nodes keep a ledger independently, so there is no leader and no persistent state.
//
// Shards count holds and waits, but do not know a session that has none. Meters therefore report the sessions that make
// calls, and a ledger counts their union.
package quota
