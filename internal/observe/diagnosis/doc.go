// Package diagnosis turns the state of a cluster into findings: a cause, the object at fault, and the commands that
// remove the cause. The package also analyzes which sessions wait for each other. The CLI and the console only display
// its results.
//
// The package is pure. Package collect reads its inputs from a cluster, and package health classifies shards and nodes.
//
// A finding is omitted if another finding explains it. For example, if a node is down, the node is reported, but the
// shards that are under-replicated because of that node are not reported.
//
// A relay hides a failed link that an admin must still repair, so each node reports its links, and the package compares
// the two ends. A TCP connection needs both directions, so probes alone cannot show which direction has failed, nor
// whether a node that accepts no connection is running. There are two more sources of evidence. A server whose probes
// go unanswered opens a new connection, and records the step that fails. Every node also sends every other node a
// beacon, a datagram with its own view of the link. For example, a node that accepts no connections but whose beacons
// arrive is running, so the fault is in the path to that node.
package diagnosis
