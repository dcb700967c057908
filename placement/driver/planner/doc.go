// Package planner decides which replicas, leaders and lock names should move. Make is a pure function from a
// ClusterState to a Plan. The placement driver calls it about once a second and passes the plan to package
// executor; a dry run prints the plan instead.
//
// # Rules
//
// rules.go lists the rules in order of priority, and each rule is implemented in one rule_*.go file. A shard
// has one change at a time, so an earlier rule preempts later rules.
//
// # Repair
//
// If two of five nodes are dead, a shard with five voters needs all three remaining voters for its quorum. The planner
// shrinks the shard to those three voters, so that it tolerates another failure (B12). A majority of the old voters
// must commit that conf change, so the removed voters cannot form a quorum of their own.
//
// A node that waits to stop lists in its load report the nodes that are down in the regions of the shards that need it.
// Those nodes count as dead much sooner, because the repair must finish before the supervisor kills the waiting node. A
// rolling restart still moves no replica, because the previous node runs again when the next node stops. The waiting
// node gets no new replicas, which would lengthen its wait.
//
// Only the meta shard's leader remembers the listed nodes. If that leader changes after the waiting node has exited,
// unfinished repairs wait for the usual delay, unless they are urgent (B15). The quorum stays protected, because the
// next node that has to wait lists those nodes again.
//
// # Invariants
//
//   - B1. Every planned move passes the validation of *placementv1.BeginMoveCommand on the same map.
//   - B2. A new placement driver measures a node's downtime from the time at which the driver itself started. The
//     driver decommissions, resizes and balances only after all nodes have reported or FirstReportTimeout has passed.
//     Balancing uses only nodes that have been up for a minute, or longer if they flap.
//   - B3. A move that balances replicas must clearly reduce the higher of the two nodes' loads in both the short and
//     the long averages, so that a brief spike moves nothing. The move also starts a cooldown for the shard. Under
//     steady or rapidly alternating load, the moves therefore come to an end, and slowly alternating load moves a shard
//     at most once per cooldown.
//   - B4. The planner computes loads as if the changes in flight had completed. Otherwise each pass would start
//     another move to correct the same imbalance.
//   - B5. The target of a leadership transfer is a voter that the leader reports as eligible, on a node that is up,
//     ready and active. After a failed transfer, the same target is not tried again for FailureBackoff, unless it has
//     restarted.
//   - B6. While the balancer is paused, only the rules "stale", "drain" and "home-leader" act, plus
//     "up-replicate" and "rehome" for admin requests.
//   - B7. Only the rules "drain", "repair", "urgent-repair", "decommission" and "up-replicate" change a migrating
//     shard. After a migration, a shard is not split or merged until its load averages reflect its new names.
//   - B8. Names change their region or survival goal only to follow their pin, and not by a split or a merge.
//   - B9. Only shards created for a migration are merged automatically, after being cold for MergeDelay, and
//     only if the result is far below the threshold of a hot shard. Intermittent load thus migrates a name at most
//     twice per MergeDelay.
//   - B10. A shard is split for load only if two conditions hold. The shard alone keeps a worker busy, so that
//     transferring its leadership would not help. And some node has the spare CPUs to lead a part of the shard.
//   - B11. Balancing adds no load to an overloaded node, and no optional migration of that node's shards starts. Two
//     kinds of migration are not optional, and start nevertheless: isolating a contended name, and splitting a shard
//     whose throughput is limited by its worker.
//   - B12. A shard's replica count and its spread over zones are computed from the nodes that are not dead, but the
//     count never falls below three voters. The count and the spread are restored when the dead nodes return.
//   - B13. An impaired node takes no part in balancing, and a node that rejects new locks receives no replica.
//   - B14. Balancing moves no replica or leader between regions. While fewer than three regions have a node that is up,
//     no rule moves a voter between regions if the voter's shard must span regions (placement.MustSpanRegions).
//   - B15. A voter that has been down for placement.UrgentRepairAfter, and is not draining, is replaced within its
//     region if the shard tolerates no further failure, or if the region has a surplus (M24). Only the replacement in a
//     shard that tolerates no further failure can worsen the spread over zones. A crash loop counts as downtime, here
//     and for B12.
//   - B16. The leaders of a busy node move to nodes that are not busy. The leaders of other nodes gather on the node
//     with the most leaders, because fewer leading nodes need fewer messages and syncs. Leaders gather only if the sum
//     of the two nodes' recent peaks of utilization leaves room on one node. Gathering therefore makes no node busy,
//     unless the load has grown or the target has less capacity than the source. While all nodes are busy, this rule
//     moves no leader.
package planner
