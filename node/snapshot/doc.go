// Package snapshot stores shard snapshots as checksummed files in one directory. The package does not interpret their
// content.
//
// # File format
//
// Integers are little endian.
//
//	offset  bytes
//	0       8      "MRTSNAP\n"
//	8       1      format, 1
//	9       3      0
//	12      4      shard
//	16      8      last applied log index
//	24      n      content
//	24+n    8      n
//	32+n    4      CRC-32C of all preceding bytes
//
// Files are sent to peers verbatim, so the checksum is end to end.
//
// # Lifecycle
//
// A file is written with the suffix ".tmp". Commit syncs it, renames it to its ".snap" name and syncs the
// directory; only then may a logstore.Base refer to it. At startup, RemoveUnused deletes temporary and
// unreferenced files.
package snapshot
