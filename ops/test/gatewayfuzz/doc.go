// Package gatewayfuzz is a stateful fuzzer for package gateway/core. Run it with
// `ops/test/fuzz.sh 1m FuzzGateway`. To see the steps of a failing input, run `go test -run FuzzGateway/NAME -steps`.
//
// An input is a sequence of actions of clients, the network, the nodes and the clock. They drive one gateway core and
// two shards, each a Raft group of one voter in a real worker. The gateway's limits are small, so that inputs reach
// them. Afterwards the faults end, and time passes until the gateway is idle. The fuzzer checks that:
//
//   - nothing panics, and no worker fails;
//   - each call gets exactly one final response, unless its stream ends first;
//   - no two clients are entitled to conflicting holds at once, and no two grants of a lock have the same token;
//   - no read shows the hold of an acquire that was rejected, cancelled, released or abandoned;
//   - no KeepAlive renews a hold that has ended or a tag of another session, or reports an entitled hold as lost;
//   - each resource stays within its limit, and each request to a node names the account of its session;
//   - a call is rejected for a limit only if its own account uses some of that resource, or none is left;
//   - in the end, all charges are refunded and all tables are empty.
//
// The simulator in ops/test/sim covers what this package omits: replication, several gateways, and the SDK.
package gatewayfuzz
