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
// A value is crc32c(key || payload), 4 bytes little endian, then the payload. Including the key detects a value that is
// intact but stored under the wrong key. Integers in payloads are uvarints.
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
// A replica that forgets an acknowledged write breaks Raft's guarantees. But Pebble takes a damaged tail of its
// MANIFEST or of its newest write-ahead log (WAL) for a write that a crash interrupted, and silently drops that tail.
// The store therefore numbers its batches, and records outside Pebble a number that is known to be durable. That number
// is the watermark. For example, if the watermark is 90 and the database's "seq" is 87, then three batches are lost,
// and Open fails.
//
// Syncing a watermark for every batch would double the number of syncs, so there are two files. Each holds a CRC-32C (4
// bytes), a format byte and the sequence number (8 bytes), little endian.
//
//   - "watermark" is durable, but lags. It is replaced atomically after each of Pebble's flushes, at Close, and
//     periodically to test the disk.
//   - "watermark.live" is overwritten, without a sync, between each batch's sync and its acknowledgement. It is exact
//     after a process crash, but after a power loss it lags by the kernel's writeback delay.
//
// Because both files can lag, Open also scans the newest WAL for damage (wal.go). Open fails if a later sync marker
// proves that the damaged part had been synced. Otherwise Open assumes an interrupted write, and logs a warning.
//
// # Lost files
//
// Writes to an open file still succeed after the file has been deleted, although a restart would not find the written
// data. The store therefore checks every second that its files and the snapshots are still at their paths (files.go).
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
//  3. After each append, Base.Index <= Commit <= last index. An append that would violate this order is rejected with
//     logstore.ErrInvalid before it is written.
//  4. One batch deletes a destroyed replica's keys and sets its tombstone. Tombstones only
//     increase, and a replica whose ID is below its shard's tombstone has no keys.
//  5. After the first write error, sync error or corruption, nothing is acknowledged or retried:
//     a second fsync can succeed although the first fsync lost the dirty pages.
package disk
