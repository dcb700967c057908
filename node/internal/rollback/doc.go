// Package rollback detects that a data directory was restored from an old copy. The evidence must be kept outside the
// directory, because a restore replaces everything inside the directory.
//
// A position is a point in the history of a directory: the number of starts, and the last synced batch of the log
// store. A Witness compares the node's position with the latest position that each peer has seen of the node. A
// LeaseFile records the position in a file outside the directory, and also records how long the cluster's leases can
// last. See docs/internals/recovery.md.
//
// Each Raft frame carries the sender's position, and the receiver stores the newest position of each peer. The cost is
// one more sync per second on a busy node. Only synced batches are sent, so a power loss causes no false alarm. A node
// compares its runs with the remembered positions before it starts any replica, and again in the handshake of each Raft
// stream. For example, if a peer remembers batch 500 of run 7, but that run ends at batch 420 in the directory, the
// directory has lost writes. The node must then exit. Rejecting only acquires would not suffice, because its vote can
// elect a peer that grants acquires.
package rollback
