// Package placementsim lets the real planners and the real executor run modelled
// clusters: nodes that die, come back and join, groups that elect, change members
// and catch up, and load that follows a script. It is for judging decisions, over
// hours and hundreds of nodes, in seconds; whether groups and locks survive them is
// what ops/test/sim is for. No clock, and no randomness but that of its seed.
//
// The model is kept to what decisions depend on. A group knows its members, its
// leader and how far its learners are; it answers SetMembers and DriveMigration by the
// rules of a real leader. Nodes report once a second. The driver lives on the meta shard's
// leader and starts anew with each. Steps of time are Tick.
//
// Each second the model checks what must hold whatever is decided, and counts it in
// Result.Violations:
//
//	S1. The map lists every member of every group, on its node.
//	S2. No zone holds more voters of a shard than can be lost, where it did not at the
//	    start; but for the moments in which a shard that grows has an even number of
//	    them, which are counted apart.
//	S3. What the map says that the destination of a migration owns, it owns.
//	S4. Names go to a shard only when it has three voters, or as many as the one they
//	    leave, or as its region's shards should have.
package placementsim
