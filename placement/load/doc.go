// Package load aggregates the nodes' load reports for the planner: each shard's leader, load and lagging
// replicas, and each node's liveness.
//
// The placement driver polls each node for a report (nodev1.LoadResponse) about once a second. Counters are cumulative,
// so a lost report only reduces resolution. The counters' initial values do not matter: the first report after a leader
// change or restart serves only as the baseline.
//
// # Invariants
//
//   - LD1. A shard report from an earlier term is ignored, as is a node report that arrives out of order.
//   - LD2. Averages belong to the shard and survive leader changes, so a shard's load counts at its new leader
//     immediately.
//   - LD3. Averages are unbiased from the first interval on. Shard.Seen is the total duration of the samples in a
//     shard's averages.
//   - LD4. The whole utilization of a node is divided among the lock shards that the node leads, including the CPU time
//     that the node's followers and its gateway use. A shard's part therefore overestimates what the shard would add to
//     another node of the same size.
package load
