// Package placement implements the placement map: the meta shard's state machine and commands, the initial
// layout of a cluster, the constraints on replica spread, and the conversion of a map to a router. It uses no
// clock, randomness or I/O.
//
// The placement driver changes the map. It is in placement/driver, and its inputs are in placement/load and
// placement/locality. "The balancer" is the placement driver acting on its own, as opposed to on an admin's request.
//
// # The map
//
// A published *placementv1.Map is immutable. Machine copies on write, so readers need no locks. Validate
// checks these invariants:
//
//   - M1. Generation is at least 1 and increases by one with every change.
//   - M2. Nodes, shards and pins are strictly sorted by ID or prefix.
//   - M3. Shard 0 is the meta shard and owns no names.
//   - M4. Replica IDs are unique, at least 1 and below NextReplicaId. Shard IDs are below NextShardId and
//     node IDs below NextNodeId.
//   - M5. No shard has two replicas on one node, and every replica's node exists.
//   - M6. The empty prefix is pinned, and each pin's home region has nodes. Pins state the desired region of
//     a name; the shards' selectors state its current owner.
//   - M7. A lock shard's replicas are in the shard's region, unless it survives the loss of a region.
//   - M8. Node names, node addresses and join nonces are unique.
//   - M9. Operators are strictly sorted by ID, below NextOperatorId, and at most one per shard. The shard
//     lists all replicas that its operator refers to, the new ones as learners.
//   - M10. The cluster-wide settings are within their bounds.
//
// The commands maintain these as well:
//
//   - M11. A replica is listed from before its creation until it leaves its Raft group or the shard is dropped.
//     Every replica that can exist is therefore in the map, and its node never changes.
//   - M12. A replica is added only on an active node in the right region, and never makes zone spread worse
//     unless nodes are down or in only two zones. A successful operator leaves an odd number of replicas.
//   - M13. A paused balancer starts no operator or migration.
//   - M14. Migrations are strictly sorted by ID and share the operators' ID space. Each is between two lock
//     shards that are in no other migration and together own all its names. Both have one Home, except in
//     a rehoming, whose destination has the one that the pin named at the start. Validate checks all of
//     this but the pin.
//   - M15. The map follows the reports of a migration's source. One command moves names from source to
//     destination and increments both shards' generations, so every name has exactly one owner in every map.
//     The placement driver starts a migration only once a majority of each shard's voters has a map that lists it.
//   - M16. A shard created for a migration starts with its bootstrap replica as the only voter. If it needs
//     more voters but has received neither those nor names when the migration ends, it is dropped. Other
//     empty shards remain as spares.
//   - M17. A shard recovered from quorum loss lists only one replica, under an ID that the lost replicas have
//     never seen. If the shard is in a migration, it gets that ID only in the change that ends the migration, unless
//     the other shard is already waiting for it. So it never serves a name that the other shard owns.
//   - M18. After a promotion the map is authoritative: every shard that lost or gained names has an
//     assignment, and cannot join a migration until it reports having applied it.
//   - M19. A node ID belongs to one join nonce, and so to one data directory. A node that takes over a name gets
//     a new ID and no replica.
//   - M20. Every fencing token is below TokenBound. A token counter jumps only to TokenMark, which a recovery or a
//     promotion raises to that bound.
//   - M21. ClusterVersion never decreases. A replica stops rather than adopt a version that its build does not support.
//   - M22. A shard that survives the loss of a region receives names only once no region has a majority of its
//     voters, and no operator changes that. MustSpanRegions has the exceptions.
//   - M23. The region of such a shard is the home of the first pin with that survival goal among its names, if any.
//   - M24. A node is removed only if it has no replica. Unless it was decommissioned, it becomes absent and can return
//     under its ID. That uses up a node of its region's Surplus, and a zone if it was the last node of one, so a
//     region becomes smaller than it has been for SuccessorAge only by a decommission. Its last node always stays.
//   - M25. Generations and IDs are unique only within one history, which Lineage identifies. A server leaves its
//     history only for a recovery, and only if its side has had no leader of the meta shard since.
//
// # Commands
//
// Each log entry of the meta shard is one placementv1.Command, or empty for raft's own entries. An entry that
// cannot be decoded or has unknown fields is fatal, because skipping any part of it would make replicas
// diverge. A well-formed command that fails validation is rejected identically on all replicas and reported
// in Result.
//
// # Snapshots
//
//	bytes 0-3   "MPLM"
//	byte 4      format, 1
//	bytes 5-12  applied index, big endian
//	bytes 13-16 length of the map, big endian
//	then        the map (protobuf, deterministic)
//	last 8      xxhash64 of all preceding bytes, big endian
package placement
