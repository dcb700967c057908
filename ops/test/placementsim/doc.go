// Package placementsim runs the real planner and executor against a model of a cluster with node failures,
// elections, conf changes and scripted load. It evaluates scheduling decisions over hours and hundreds of
// nodes in seconds; ops/test/sim verifies the safety of Raft groups and locks. A seed determines each run.
//
// A model group has only members, a leader and learner progress, and handles SetMembers and DriveMigration
// like a real leader. Nodes report once a second. The placement driver restarts with each term of the meta shard.
//
// Violations of these invariants are recorded in Result.Violations:
//
//   - S1. The map lists every member of every group on the right node.
//   - S2. No shard's zone spread is worse than it was at the start. If the shard was moved while nodes were dead, its
//     spread after the last such move is the baseline instead. Periods with an even number of voters are exempt and
//     counted separately.
//   - S3. A migration's destination owns all names that the map assigns to it.
//   - S4. A shard receives names only if its number of voters has reached one of these values: three, the source's
//     number of voters, or the target count of its region.
//   - S5. While the map has three regions, a shard that can survive the loss of a region does not lose that ability
//     through a conf change. A shard with that survival goal receives no names until its voters are spread so that it
//     meets the goal.
package placementsim
