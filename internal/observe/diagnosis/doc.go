// Package diagnosis turns the state of a cluster into findings: a cause, the object at fault, and the commands that
// remove it. It also analyzes which sessions wait for each other. The CLI and the console only display its results.
//
// The package is pure. Package collect reads its inputs from a cluster, and package health classifies shards and nodes.
//
// A finding is omitted if another one explains it. For example, a node that is down is reported instead of the
// under-replicated shards that it leaves.
package diagnosis
