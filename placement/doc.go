// Package placement holds the pure part of the placement map: the state
// machine of the meta shard, the first plan of a new cluster, the rules by which
// replicas spread, and the conversion of a map into a router. No clock, no
// randomness, no I/O. Which changes are due is decided by placement/planner, how
// they are carried out by placement/executor.
//
// # The map
//
// A map is a *placementv1.Map that nobody changes once it was handed out:
// Machine clones it on each write, so readers share pointers without locks.
// Invariants of every map that leaves this package (Validate checks them):
//
//	P1. Generation is at least 1 and rises by one with every change.
//	P2. Nodes, shards and pins are in strictly rising order of id or prefix.
//	P3. Shard 0 is the meta shard; it owns no names.
//	P4. Every replica id is at least 1, below NextReplicaID, and in one shard
//	    only; every shard id is below NextShardID, every node id below NextNodeID.
//	P5. No shard has two replicas on one node, and every replica's node exists.
//	P6. The empty prefix is pinned, and each pin's home has nodes. Pins say where names
//	    belong; which shard has them is what shards own, over all regions together.
//	P7. A lock shard's replicas live in the shard's region.
//	P8. Node names, node addresses and join nonces are unique.
//	P9. Operators in progress are in strictly rising order of id, below
//	    NextOperatorID, and at most one per shard. All replicas that they name
//	    are listed in their shard; those that come are learners.
//	P10. Settings are within their bounds.
//
// The rules of commands add to that:
//
//	P11. A replica is listed before anything else happens with it, and until its
//	     group is rid of it, or gone as a whole. So every replica that can exist is
//	     in the map, and its node never changes.
//	P12. A replica comes to an active node of the right region only, never so that
//	     a zone holds more than can be lost where it did not before, and a shard
//	     has an odd number of replicas once its operator went well.
//	P13. While it is paused, the cluster itself begins no operator and no migration.
//	P14. Migrations in progress are in strictly rising order of id, which they count
//	     with operators. Each is between two lock shards, of which neither
//	     takes part in another, and which together own all its names. They are in one
//	     region, unless names go home: to the region that their pin said when it
//	     began. Validate checks this, but for the pin.
//	P15. Ownership follows what the source of a migration said: names pass from one of
//	     its shards to the other in one command, so that each name has exactly one
//	     owner in every map. Both shards' generations rise.
//	P16. A shard that was made for a migration has one voter, its founder, until it
//	     grows. If it got neither names nor a second voter, it leaves the map with
//	     its migration; every other shard stays, also without names, for the next one.
//	P17. A shard that goes on after its majority was lost has one replica, under an id
//	     that the lost ones have never seen; none of theirs is listed any more. Its
//	     migration, if it takes part in one, is called off.
//	P18. Where names were taken from a region that was lost for good, shards follow the
//	     map, and not the map the shards: each that lost or got some has an assignment,
//	     and takes part in no migration, until it said that it owns what the map says.
//
// # Commands
//
// A command is one log entry of the meta shard:
//
//	byte 0      format, 1
//	byte 1      kind (Kind)
//	then        fields by kind; integers are uvarints, a string is its length
//	            as a uvarint and its bytes, an optional string is one byte 0
//	            (unset), or 1 and the string; an optional integer likewise; a
//	            list is its length and its elements; a selector is its prefix, the
//	            list of excluded prefixes, its first and its last hash
//
//	UpdateNode      node id, optional address, optional HTTP address, optional
//	                gateway address, optional zone
//	AddNode         nonce, name, address, HTTP address, gateway address, region,
//	                zone
//	RemoveNode      node id
//	SetNodeState    node id, state
//	BeginMove       shard id, list of replica ids that leave, list of node ids
//	                that get one, reason, by whom, unix ms
//	EndMove         operator id, list of replica ids that are gone
//	CancelOperator  id of an operator or a migration, reason
//	UpdateBalance   optional by whom, optional reason, optional ms, optional
//	                incoming per node, optional operators in all
//	BeginMigration    kind, source, destination (0: a spare or new one), selectors,
//	                founder's node id, reason, by whom, unix ms
//	RecordMigration   migration id, selectors that have moved, one byte: 1 if it is over
//	RecoverShard    shard id, replica id
//	SetPin          prefix, region, optional list of fall-backs, optional bool, by
//	                whom, reason
//	RemovePin       prefix
//	PromotePin      prefix, region, list of shard ids, by whom, reason
//	EndAssignment   shard id, assignment id
//
// Bytes after the last field, an unknown format or an unknown kind are errors
// on which the host stops: skipping a command would make replicas differ. An
// empty entry is raft's own and changes nothing. A command that is well formed
// but breaks a rule is rejected: it changes nothing on every replica alike, and
// Apply reports the rejection in Result.
//
// # Snapshots
//
//	bytes 0-3   "MPLM"
//	byte 4      format, 1
//	bytes 5-12  applied index, big endian
//	bytes 13-16 length of the map, big endian
//	then        the map (protobuf, deterministic)
//	last 8      xxhash64 of all bytes before, big endian
package placement
