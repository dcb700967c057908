// Package sim is a deterministic simulator. It runs a Mortise cluster and its clients on one goroutine in
// virtual time, injects faults, and checks the guarantees P1 to P9 of docs/use/guarantees.md.
//
// The state machine, Raft workers, replica lifecycle, placement controller, gateway core and SDK core are
// production code. Clocks, network, disks, processes and the goroutines around those cores are modelled.
//
// README.md explains how to run seeds, debug a failure and write a scenario.
//
// # Phases of a run
//
//  1. Configuration. [Swarm] derives the cluster, the latencies, the workload and a subset of the faults from the seed.
//     Some seeds focus on leader changes, membership changes or migrations, some have several regions, and some reduce
//     the limits, which a run is otherwise too small to reach. Over a quarter meet the conditions of P12 throughout.
//     A third have a high token floor, and a sixth start at cluster version 1.
//  2. Region checks, if there are several regions. Pinned names must reach their home region in time, and a partitioned
//     region must keep granting its own locks.
//  3. Faults, usually for two minutes. Meanwhile, the Go SDK and a small script (client_curl.go) use locks in all modes
//     and both tiers, and write to a fenced store. Admins list, force-release, release by token and revoke. A
//     fifth of the seeds also have pools (client_pool.go), and in a third an admin changes limits (client_limits.go).
//  4. Healing. All faults are undone. Every shard must then serve within 20 s, and pending calls must complete. In some
//     seeds the workload continues, for the checks that apply only to a healthy cluster, such as FIFO order.
//  5. Shutdown. All sessions close. No hold, wait, lease, stream, call or charge may remain, and replicas must
//     converge. Replicas, Raft configurations and the ownership of names must match the placement map.
//
// # Checks
//
// Each file check_*.go states its criteria. check_expiry.go checks P4, check_progress.go checks P12,
// check_tokens.go checks that tokens follow the clock, check_pools.go that no wake-up is lost, and check_limits.go that
// counted locks follow the settings. After the run, package checker examines the complete history. A run also fails on
// a panic, a failed start, an unreadable snapshot, a violated invariant of package shard, or a leader whose term is not
// durable.
//
// # The model
//
//   - Clocks. Each process has an offset and a drift. A host suspend stops the monotonic clock, but not the lease
//     clock. Wall clocks differ by up to 200 ms, or jump by up to an hour, or are wrong by up to 1,000 years on a
//     minority of each shard's voters; see [Clocks]. A seed with disasters has a majority of right clocks, unless it
//     stays at cluster version 1.
//   - Streams are ordered and reliable until they break. Frames sent into a partition arrive after it heals, unless the
//     stream times out. A process crash resets its streams, and a host crash does not. A unary request is a stream of
//     one call.
//   - Regions. Each direction between two regions has its own latency, partitions and packet loss.
//   - Packet loss. On a lossy link, each connection runs a model of TCP with production's timeouts and handshakes.
//     Streams, probes and relays share connections as in production, so one connection can stall while another works.
//     Snapshots and map fetches are only delayed.
//   - Raft transport. There are two streams to each peer, with no order between them. Frames may be dropped or
//     duplicated. Snapshots are sent separately, and may be corrupted in transit.
//   - Disks. A random part of the unsynced appends survives a crash. Syncs can be slow, stall, or fail and terminate
//     the process. A node that restarts with a corrupted log or snapshot must fail to start, and stays down.
//   - Placement. The driver's calls and the steps of migrations can be lost or delayed by up to 15 s, even beyond the
//     driver's term, and steps can be duplicated. A lost node's replacement has a new name and ID, and a replaced node
//     can return.
//   - Disasters destroy a quorum or a region, usually just after a migration step and with a lagging survivor. An admin
//     then recovers or promotes, while the other faults continue.
//   - Restores return all volumes to one instant. Such a seed has two histories; see fault_restore.go.
//   - Processes can pause once or repeatedly, be suspended, shut down gracefully, or crash at any event, including
//     between a step's messages, log appends and replies. A single worker can stall.
//
// # Limits of the model
//
//   - Steps take no time unless Config.CPUCost is set; see cpu.go.
//   - A step is one event, so races between goroutines are left to -race and the end-to-end tests.
//   - Gateways have no access control and never drain. gRPC and Pebble are not simulated.
//   - Fast locks use the real gateway and leader, but a simplified client and only the embedded backend.
//   - Links have unlimited bandwidth, and lose packets independently instead of in bursts. TestLossyHomeRegion in
//     ops/test/e2e/regions uses the kernel's TCP.
//   - The choice of home regions from the callers' locations is tested in placement/locality and ops/test/placementsim.
//   - The two sides of a fork never meet while both grant locks, and no node is restored apart from the others.
//   - The admin who recovers a cluster is modelled, and so are the gateway's calls around the two rounds that confirm a
//     change of limits. The real commands run in ops/test/e2e.
package sim
