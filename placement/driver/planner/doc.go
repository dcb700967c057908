// Package planner decides which replicas, leaders and lock names should move. Make is a pure function from a
// ClusterState to a Plan. The placement driver calls it about once a second and passes the plan to package
// executor; a dry run prints the plan instead.
//
// # Rules
//
// rules.go lists the rules in order of priority, and each rule is implemented in one rule_*.go file. A shard
// has one change at a time, so an earlier rule preempts later ones.
//
// # Invariants
//
//   - B1. Every planned move passes the validation of *placementv1.BeginMoveCommand on the same map.
//   - B2. A new placement driver measures a node's downtime from its own start. It decommissions, resizes and balances
//     only after all nodes have reported or FirstReportTimeout has passed. Balancing uses only nodes that
//     have been up for a minute, or longer if they flap.
//   - B3. A move that balances replicas must clearly reduce the higher of the two nodes' loads in both the short and
//     the long averages, so that a brief spike moves nothing. It also starts a cooldown for the shard. Steady or
//     rapidly alternating load therefore converges, and slowly alternating load moves a shard at most once per
//     cooldown.
//   - B4. The planner computes loads as if the changes in flight had completed. Otherwise each pass would start
//     another move to correct the same imbalance.
//   - B5. A transferee is a voter that the leader reports as eligible, on a node that is up, ready and
//     active. A failed target is not retried for FailureBackoff, unless it has restarted.
//   - B6. While the balancer is paused, only the rules "stale", "drain" and "home-leader" act, plus
//     "up-replicate" and "rehome" for admin requests.
//   - B7. Only the rules "drain", "repair", "urgent-repair", "decommission" and "up-replicate" change a migrating
//     shard. After a migration, a shard is not split or merged until its load averages reflect its new names.
//   - B8. Names change their region or survival goal only to follow their pin, and not by a split or a merge.
//   - B9. Only shards created for a migration are merged automatically, after being cold for MergeDelay, and
//     only if the result is far below the threshold of a hot shard. Intermittent load thus migrates a name at most
//     twice in that time.
//   - B10. A shard is split for load only if it keeps a worker busy by itself, so that no transfer would suffice, and
//     a node has spare CPUs for a part of it.
//   - B11. Balancing adds no load to an overloaded node, and no optional migration of its shards starts.
//     Isolating a contended name and splitting a shard whose worker is the limit are not optional.
//   - B12. A shard's replica count and spread follow the nodes that are not dead, but never fall below three voters.
//     Both are restored when the nodes return.
//   - B13. An impaired node takes no part in balancing, and one that rejects new locks receives no replica.
//   - B14. Balancing moves no replica or leader between regions. While fewer than three regions have a node that is up,
//     no rule moves a voter between regions if its shard must span them (placement.MustSpanRegions).
//   - B15. A voter that has been down for placement.UrgentRepairAfter, and is not draining, is replaced within its
//     region if the shard tolerates no further failure, or if a new node can take its place. Only the former can
//     worsen the spread over zones. A crash loop counts as downtime, here and for B12.
//   - B16. Leaders leave a node that is busy, for nodes that are not, and otherwise gather on the node with the most
//     leaders. They gather only if the recent peaks of both nodes' utilization together leave room. Gathering
//     therefore makes no node busy, unless the load has grown or the target is smaller than the source. Nothing moves
//     while all nodes are busy.
package planner
