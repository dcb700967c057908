// Package admit decides how much work a gateway passes to each node, which work goes next, and how many calls each
// client may send. It uses no clock, goroutines or I/O. docs/internals/overload.md explains the design.
//
// A [Limit] bounds the requests in flight at a node, so that the node's own queues stay short and its renewals prompt.
// The other requests wait in the node's [Queue]. A [Window] keeps that queue short in turn, by making the rest of a
// client's work wait in the client, where waiting costs the servers nothing.
package admit

import "time"

// Time is the monotonic time since the gateway started.
type Time = time.Duration

// MaxWait is the wait after which a new acquire in a Queue is rejected instead of sent. With a node's latency, it stays
// below the 2 s after which a client gives the acquire's slot to another call.
const MaxWait = 1600 * time.Millisecond
