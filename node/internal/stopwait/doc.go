// Package stopwait keeps a stopping node running until package stoprule lets the node exit. It samples the state of the
// cluster, and prevents two stopping nodes from both exiting because each expects the other to keep a quorum. See
// docs/internals/replica-moves.md.
//
// One race remains. The planner does not shrink a shard onto a leaving node, but learns of the node's mark only with
// the next load report. If two of five voters leave in the second in which an admin lowers the replica count, a shard
// can lack its quorum until one of them returns.
package stopwait
