// Package rollback detects that a data directory was restored from an old copy. The evidence must be kept outside the
// directory, because a restore replaces everything inside the directory.
//
// A position is a point in the history of a directory: the number of starts, and the last synced batch of the log
// store. A Witness compares the node's position with the latest position that each peer has seen of the node. A
// LeaseFile records the position in a file outside the directory, and also records how long the cluster's leases can
// last. See docs/internals/recovery.md.
package rollback
