// Package stopwait keeps a stopping node running until package stoprule lets the node exit. It samples the state of the
// cluster, and prevents two stopping nodes from both exiting because each expects the other to keep a quorum. See
// docs/internals/stopping.md.
package stopwait
