// Package disk is the log store on Pebble: all replicas of a node in one
// store, one writer goroutine, one sync for whatever steps gathered meanwhile.
//
// # Keys
//
// Integers in keys are 8 bytes, big endian.
//
//	'h' shard         HardState
//	'l' shard index   log entry
//	't' shard         Base, with replica id and truncated index
//	'x' shard         tombstone of the shard's destroyed replicas
//	's' "format"      version of this layout
//	's' "identity"    cluster and node that the directory belongs to
//	's' "seq"         number of the last batch
//	's' "m/" name     small records of the node (Store.PutMeta)
//
// # Values
//
// Every value is crc32c(key || payload), 4 bytes little endian, then the
// payload; the key is in the sum so that a value under a wrong key is noticed.
// Integers in payloads are uvarints.
//
//	entry       term, type, data to the end
//	HardState   term, vote, commit
//	Base        replica, index, term, truncated, length of file name, file name,
//	            ConfState (protobuf) to the end
//	tombstone   smallest replica id that may still begin here
//	format      version
//	identity    node id, cluster id to the end
//	seq         number
//
// # Versions
//
//	1  without tombstones, and every Base has a snapshot
//	2  with both: a replica that waits for its first snapshot has a Base of zeros
//
// A store has version 1 until the batch that needs 2, which raises it, so that an
// older program can go on with a directory that it understands.
//
// # The file "watermark"
//
// Pebble takes a damaged end of its MANIFEST or of its newest WAL for a write
// that a crash tore. So that history cannot vanish unnoticed, a file of its own
// says which batch is known to be durable: crc32c (4 bytes, little endian) of the
// rest, format (1 byte, 1), number (8 bytes, little endian). It is replaced
// (write, sync, rename, sync of the folder) after every flush, at Close, and while
// nothing else is synced, which shows that the disk still answers. A
// store whose "seq" is lower is corrupt. After Close the WAL is empty.
//
// The file "watermark.live" has the same format. It is overwritten, without a sync,
// between each batch's sync and its acknowledgement. After a process crash it is
// therefore exact; after power loss it lags by the kernel's writeback delay. For that
// case Open also scans the newest WAL (wal.go), and accepts damage as a torn write,
// with a warning, only if no later sync marker proves that it had been synced.
//
// # A disk that does not answer
//
// An operation on a file that has taken 2 s is told of (OnStall) until it ends.
// After 60 s the store fails as on an error: what hangs for so long rarely comes
// back, and a replica that can't write only weakens its shards. Time in which the
// process itself stood still does not count. No method but Open, Load, PutMeta
// and the like waits for the disk, and those end with the store.
//
// # Invariants
//
//  1. A batch holds whole steps. One WAL, written in order: what survives a
//     crash is a prefix of the batches.
//  2. Entries and the HardState that speaks of them share a batch; every change
//     of the Base, and with it every truncation, carries the HardState.
//  3. After each step Base.Index <= Commit <= last index; a step that would
//     break this is rejected (logstore.ErrInvalid) before it is written.
//  4. A replica is destroyed in one batch: its keys go and the tombstone is set.
//     No id below a tombstone has any other key, and tombstones only rise.
//  5. After the first error of a write or sync, and after the first sign of
//     corruption, nothing is acknowledged any more and nothing is retried: a
//     second fsync may succeed over pages that the first one lost.
package disk
