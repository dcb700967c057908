// Package storage manages a node's data directory: the log store, the snapshot files, the copy of the placement map,
// and the quarantine of a directory that must not be used again. A failed sync is fatal.
package storage
