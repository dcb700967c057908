// Package isolation tests that a hostile or broken client cannot harm other tenants (P10). README.md lists each
// shared resource with its test.
//
// In each case of TestIsolation, one caller fills a resource on a real node. Another identity must keep its Go and HTTP
// locks and acquire new ones, and the node may grow by at most 48 MiB plus twice the limits that the caller reaches.
// The sections below say what that caller sees.
//
// # Gateways
//
// A request beyond its account's share fails with RESOURCE_EXHAUSTED, the reason LIMIT_REACHED, and a limit_name such
// as "calls". The inbox and the queues to nodes delay the request instead, and the inbox rejects most calls that have
// waited for 2 s. A stream whose unread replies exceed the share is closed, and the SDK opens another.
//
// Requests that renew or free locks, called upkeep, have limits of their own, which no other work fills. A KeepAlive
// competes only with other KeepAlive calls. Another account's upkeep can only reduce the share: one such flood leaves a
// sixth of the limit.
//
// A unary request, a CloseSession, a KeepAlive that searches all shards, an audited call, and under access control a
// listing or a release by token count as costly calls (CostlyCallUnits in gateway/core). Audited and admin calls are
// limited to 50 per second for each identity whose permission covers only some names.
//
// # Nodes
//
// An acquire or a registration beyond its account's share of a shard's state fails with the reason QUOTA_EXCEEDED, and
// a limit_name such as "share_holds". A read beyond the share of a queue fails with LIMIT_REACHED. Gateways retry
// upkeep. Concurrent status calls share one reading of each node.
//
// A renewal beyond the share of the case "renewals" gets no result, and the client repeats it. Beyond the share of
// "ack_details", a changed tag affects all of its holds, which the client then renews by name, and orphans are found
// later.
//
// # Connections
//
// A connection is unidentified until it presents a valid credential in a call, or completes a permitted request without
// a credential. Without access control, its account remains its address. Probes, scrapes, gossip, and handshakes on the
// internal port are always unidentified.
//
// Package connlimit closes a connection of the largest account when an account exceeds its share, and
// mortise_listener_evictions_total counts these events. SDKs reconnect and keep their locks. These limits also apply:
//
//   - A TLS handshake may take 10 s. Headers may have 64 KiB, and over HTTP/1.1 take 10 s.
//   - A gRPC request may have 1 MiB, and 8,192 nested messages plus one per 8 bytes.
//   - An HTTP request may have 64 KiB, or 1 MiB for KeepAlive and CloseSession, and take 30 s.
//   - A gRPC client may ignore pings for 16 s. A stream, a socket or an HTTP connection may have no call for 2 min.
//   - A client may stop reading for 20 to 30 s on a stream or a socket, and for 2 min otherwise over HTTP.
//
// # Requests that pass every quota
//
//   - For each session and TTL, 30 renewals, and 100 renewals that name holds.
//   - The release or cancel of a live hold or wait, and a repeated acquire that holds or waits. Each hold or wait has
//     20 attempts, and then two per second.
//   - A new stream of an open session. Beyond its share of the gateway's streams, it ends after its calls.
//   - The release of a fast lock, and ten extends per second and hold.
//
// Further renewals, releases, cancels and polls are limited to the quota's rate, separately from acquires and at each
// gateway.
package isolation
