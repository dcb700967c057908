// Package gateway accepts the calls of clients and forwards each call to the leader of the shard that owns the lock, so
// that clients need not know about shards or nodes. The requests of all clients share one stream to each node. A
// gateway keeps no state that a session needs, so a client can send any call to any gateway.
//
// This package only connects, starts and stops the packages below. Every call takes the same path through those
// packages:
//
//	internal/grpcapi, httpjson   decode calls and encode replies; console renders the web console from the same calls
//	internal/policy              access control, quotas and metrics: one step before a call, and one after its reply
//	internal/loop                the inbox, the clients' outboxes, and the goroutine of the core
//	core                         validates, routes and retries; a pure state machine
//	internal/upstream            the placement map and the streams to the nodes
//	internal/fasttier            the external backend of the fast tier
//
// Inside the gateway, every call belongs to a stream. A stream consists of the caller's identity, the caller's inputs
// that wait in the inbox, and an outbox for the replies. A gRPC stream and a WebSocket are streams of many calls, and a
// unary request is a stream of one call.
//
// Each policy and limit is therefore implemented only once. The cost is that a stream is not tied to a session, so each
// call carries its session token.
//
// The HTTP/JSON API is hand-written. A generated API would follow protobuf's JSON mapping, which encodes 64-bit
// integers as strings, whereas applications must compare fencing tokens as numbers. The cost is that each new call
// needs a handler.
package gateway
