// Package disk implements logstore.Store on Pebble. All replicas of a node share one database and one writer
// goroutine, which syncs the queued appends together (group commit).
//
// # Keys
//
// Integers in keys are 8 bytes, big endian.
//
//	'h' shard         HardState
//	'l' shard index   log entry
//	't' shard         Base, with replica ID and truncated index
//	'x' shard         tombstone of the shard's destroyed replicas
//	's' "format"      layout version
//	's' "identity"    cluster and node that own the directory
//	's' "seq"         sequence number of the last batch
//	's' "m/" name     node metadata (Store.PutMeta)
//
// # Values
//
// A value is crc32c(key || payload), 4 bytes little endian, then the payload. Including the key detects
// misdirected values. Integers in payloads are uvarints.
//
//	entry       term, type, data
//	HardState   term, vote, commit
//	Base        replica, index, term, truncated, file name length, file name, ConfState
//	tombstone   lowest replica ID that may still be created
//	format      version
//	identity    node ID, cluster ID
//	seq         number
//
// # Watermarks
//
// Pebble treats a damaged tail of its MANIFEST or newest WAL as a torn write and silently drops it. To detect
// such a loss, the file "watermark" records a batch known to be durable, and Open rejects a store with a
// lower "seq". The file holds a CRC-32C (4 bytes), a format byte and the sequence number (8 bytes), little
// endian. It is replaced atomically after every flush, at Close, and periodically to test the disk.
//
// The file "watermark.live" has the same format. It is overwritten, without a sync, between each batch's sync
// and its acknowledgement. After a process crash it is therefore exact; after power loss it lags by the
// kernel's writeback delay. For that case Open also scans the newest WAL (wal.go), and accepts damage as a
// torn write, with a warning, only if no later sync marker proves that it had been synced.
//
// # Lost files
//
// Every second the store checks that its files and the snapshots are still at their paths (files.go).
//
// # Disk stalls
//
// A file operation that has been in flight for 2 s is reported through OnStall. After 60 s the store fails,
// because a replica that cannot write only reduces its shard's fault tolerance. Process pauses do not count
// towards either threshold. Methods that block on the disk return when the store fails.
//
// # Invariants
//
//  1. A batch holds whole appends. There is one WAL, so a crash preserves a prefix of the batches.
//  2. Entries share a batch with the HardState that refers to them. Every change of the Base,
//     including truncation, also writes the HardState.
//  3. After each append, Base.Index <= Commit <= last index. An append that would violate this
//     is rejected with logstore.ErrInvalid before it is written.
//  4. One batch deletes a destroyed replica's keys and sets its tombstone. Tombstones only
//     increase, and no replica below one has any key.
//  5. After the first write error, sync error or corruption, nothing is acknowledged or retried:
//     a second fsync can succeed although the first one lost the dirty pages.
package disk
