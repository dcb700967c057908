// Package diagnosis turns the state of a cluster into findings: a cause, the object at fault, and the commands that
// remove the cause. The package also analyzes which sessions wait for each other. The CLI and the console only display
// its results.
//
// The package is pure. Package collect reads its inputs from a cluster, and package health classifies shards and nodes.
//
// A finding is omitted if another finding explains it. For example, if a node is down, the node is reported, but the
// shards that are under-replicated because of that node are not reported.
package diagnosis
