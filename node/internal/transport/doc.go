// Package transport carries Raft messages and snapshots between nodes.
//
// Each peer has one gRPC stream per traffic class. Each class has its own connection, and snapshots have another, so
// that large messages cannot delay heartbeats and votes (head-of-line blocking). The classes are:
//
//	APPEND   MsgApp, and the chunks of fast locks
//	CONTROL  all other messages: heartbeats, votes, responses
//
// A sender goroutine per stream batches all queued messages into frames. There is no batching delay. When a queue is
// full, messages are dropped and the peer is reported as Unreachable; Raft retransmits. If a stream breaks and the next
// attempt to open it fails, the peer is reported as PeerDown. That report is only a hint, because the peer may still be
// running.
//
// While the direct link to a peer has failed, all streams pass through a relay (docs/internals/handover.md).
//
// # Handshake
//
// The first frame identifies the cluster, the sender and the intended receiver. On a mismatch the receiver returns
// FAILED_PRECONDITION. Both sides log the mismatch at most once a minute, and the sender backs off for up to 10 s.
// After other failures the backoff is 50 ms to 1 s. An inbound stream from the peer resets the backoff.
//
// # Snapshots
//
// A snapshot file is sent verbatim, in checksummed chunks. The receiver commits its copy only when it is complete and
// the file checksum matches. A node sends at most one snapshot per peer and two in total, under a shared rate limit. It
// receives at most one snapshot per shard and two in total, and only if it has enough disk space. Raft retries as soon
// as a failure is reported, so the report is delayed by an exponential backoff of up to 5 s.
//
// # Message encoding
//
// Messages use a custom encoding because raftpb's decoder allocates every scalar field separately; see BenchmarkCodec.
// A frame's messages field is a concatenation of:
//
//	uvarint shard | type byte | flags byte | uvarint to, from, term, logTerm,
//	index, commit | fields named by flags, in this order:
//	  1 vote        uvarint
//	  2 reject      uvarint rejectHint
//	  4 context     uvarint length, bytes (at most 256)
//	  8 entries     uvarint count, then each: uvarint term minus the message's
//	                logTerm (terms never decrease within a log), type byte,
//	                uvarint length, data; indexes follow the message's index
//	  16 snapshot   uvarint index, term, length, ConfState (protobuf)
//	  32 beats      uvarint count, then each: uvarint shard, from, to, term, commit
//
// The decoder rejects unknown flags, so the cluster version must gate a new flag. Decoded entry data aliases the frame.
//
// # Invariants
//
//	TR1 A stream carries messages of one cluster, from one node to another. The receiver verifies the cluster and
//	    both nodes in the handshake. The receiver's gRPC server also verifies that the placement maps of both
//	    nodes belong to the same history (package fork).
//	TR2 Messages of one class between two nodes may be lost but are never
//	    reordered, even while frames of a broken stream are still in flight.
//	TR3 Every snapshot passed to Send results in exactly one SnapshotSent call.
//	TR4 Only complete snapshots are installed; partial files are removed.
package transport
