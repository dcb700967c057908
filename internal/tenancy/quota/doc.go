// Package quota is the logic of the limits per client, lock name and prefix. It is pure: time is an argument, and no
// type is safe for concurrent use except the immutable Table. docs/operate/quotas.md describes the behavior and its
// bounds.
//
//   - Table resolves the configured quotas to the Limits of one Subject.
//   - Bucket is the rate limiter for clients, locks and prefixes alike. A lock's bucket is at the leader of the lock's
//     shard, because that leader sees all acquires of the lock.
//   - Meter enforces the quotas of clients and prefixes at a gateway, without a round trip.
//   - Ledger, at a node, sums the reports of all gateways. Each Meter exchanges a report with the ledgers once per
//     SyncInterval. Several nodes keep a ledger independently, so there is no leader and no persistent state.
//
// Shards count holds and waits, but a shard does not know of a session that has neither a hold nor a wait. To count
// sessions, each meter therefore reports the sessions that make calls at its gateway, and a ledger counts the distinct
// sessions in all reports.
//
// A rate applies to the whole cluster, but a central counter would add a round trip to every request. Each meter
// therefore decides alone. It sets its own bucket to the number of tokens in the ledger's bucket, and takes a share of
// the rate in proportion to its share of the traffic. For example, a gateway that receives three quarters of a client's
// requests may admit about 150 per second of a quota of 200. The cost is that a limit can be exceeded briefly.
//
// A client that exceeds its quota must still be able to release its locks, but a gateway does not know which holds
// exist. The gateway therefore forwards such a request, and the leader rejects it without a log entry unless the hold
// exists. The cost is that these requests reach the nodes although they exceed the quota.
package quota
