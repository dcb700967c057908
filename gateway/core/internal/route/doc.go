// Package route delivers a gateway's requests to shard leaders, although leaders change, connections break and lock
// names migrate. Package core starts a [Request], and the [Dispatcher] retries the request and reports the outcome to
// the request's [Owner]. The dispatcher keeps no session state. Requests beyond a node's limit wait in the
// node's queue (package admit, docs/internals/overload.md).
//
// Like package core, which defines the invariants G1 to G16 cited here, this package is deterministic and not safe for
// concurrent use.
//
// # Retries
//
// Each shard lists its outstanding requests in the order in which they were started. A request is either in flight at
// one node or parked, that is, waiting to be sent. Requests are sent while the shard's leader is known and connected
// and no backoff is running. When a new leader becomes known, the dispatcher sends it all requests that are not already
// in flight at that node, in list order. For example, if node 1 fails with request a in flight, and b starts during the
// election, then the new leader gets a and then b.
//
// Two rules keep one account from delaying the others. If a node rejects a request for lack of room, only the requests
// of that account back off. And accounts share each node's limit, so that an account's further requests wait in the
// gateway instead of in the node's queues. An attempt in a node's queue counts as in flight, but cannot take effect
// until it is sent ([Request.Sent]).
//
// Each attempt has a fresh ID, and responses to earlier attempts are ignored. Resending is safe because requests are
// idempotent. The exception is a ForceRelease without a fencing token, whose second copy could release the next holder.
// Such a ForceRelease is not resent if an attempt may have been applied.
//
// # Migrations
//
// Shards are the authority on which lock names they own; the placement map lags behind them. Three rejections, none of
// which has any effect on the shard, guide a request to the owner:
//
//   - FROZEN: the name is being migrated. The request is retried after 10 ms without blocking the shard's other names.
//   - MOVED: the request is redirected to the shard named in the response. A migrated wait keeps its queue position.
//   - NOT_OWNER: the shard does not know the owner. The request is routed again with the next map or after a backoff.
//
// # Timeouts
//
// Timeouts are chosen for a node in the same region and extended by four RTTs (Node.Timeout), so that requests to
// remote regions are not retried while their responses are in flight. The cost is that remote failures take longer to
// detect.
package route
