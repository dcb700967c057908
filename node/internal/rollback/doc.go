// Package rollback keeps the evidence that outlives a data directory, and detects that a directory was restored from an
// old copy. A Witness compares positions with the node's peers. A LeaseFile records the position outside the directory,
// and how long the cluster's leases can last. See docs/internals/recovery.md.
package rollback
