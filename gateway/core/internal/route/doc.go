// Package route delivers a gateway's requests to shard leaders. It caches leaders, retries with backoff, follows
// migrations and detects congestion. It keeps no session state: each Request reports to its Owner.
//
// Like package core, which defines the invariants G1 to G15 cited here, it is deterministic and not safe for concurrent
// use.
//
// # Retries
//
// Each shard lists its outstanding requests in the order in which they were started. A request is either in flight at
// one node or parked, that is, waiting to be sent. Requests are sent while the shard's leader is known and connected
// and no backoff is running. When a new leader becomes known, all requests that are not in flight there are sent to it
// in list order. A rejection for lack of room starts a backoff only for the account of the rejected request.
// An account's commands beyond its Window at a node wait in the gateway.
//
// Each attempt has a fresh ID, and responses to earlier attempts are ignored. Resending is safe because requests are
// idempotent; the one exception, a ForceRelease without a fencing token, is not resent after an ambiguous attempt.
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
// remote regions are not retried while their responses are in flight.
package route
