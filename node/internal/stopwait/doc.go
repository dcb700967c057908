// Package stopwait keeps a stopping node running until package stoprule lets it exit. It samples the cluster, and
// prevents two stopping nodes from counting on each other. See docs/internals/stopping.md.
package stopwait
