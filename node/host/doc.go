// Package host runs a node: it puts goroutines, disk and network around the
// workers' pure loops and serves what gateways, other nodes and operators ask.
//
// # Life of a node
//
// Open takes the data directory, listens, and gossips. A directory without an
// identity joins the cluster that gossip finds, or waits for Bootstrap (asked for
// by `mortise server init` at any node); one with an identity starts its replicas
// at once. A directory that is empty although the cluster's map knows a node of
// that name is rejected: a replica that has forgotten its votes must not come back
// under its id. A node that the map lists no more has nothing left to do, and
// says so until it is stopped.
//
// A directory that a leader proves to be rolled back or diverged never starts again
// (quarantine.go). Of two processes with one identity, the later exits (clone.go).
//
// # Replicas come and go with the map
//
// A node hosts what the placement map says. A newer map is kept on disk before the
// workers hear of it, so that a node which ends in between goes on from it at its
// next start: it begins the learners that it does not have, and destroys the
// replicas that are not listed. A voter that is not there is lost, and the node
// does not start without it. A shard that was made for names of another one begins
// with a founder, the only replica that a node makes out of nothing (founders.go).
//
// # Goroutines
//
// One per worker (the loop), one that ticks, per gateway stream a reader and a
// writer, per peer those of package transport, the log store's two, and short
// ones for snapshots. Workers talk to nobody directly: everything reaches a
// worker through its inbox and leaves it as an effect that the loop carries
// out. Nothing waits for the disk but the log store's own goroutines.
//
// # Metrics
//
//	mortise_cluster_*                       cluster health; see healthMonitor
//	mortise_node_info{version}              1
//	mortise_node_replicas                   replicas hosted
//	mortise_node_leaders                    of these, leading and ready
//	mortise_node_sessions                   sessions registered in any shard hosted
//	mortise_node_holds, _waits              holds and waits in shards led
//	mortise_node_acquires_total{caller_region} granted at once, by the region of the gateway
//	mortise_node_state_bytes                memory of all state machines
//	mortise_node_log_bytes                  memory of all live logs
//	mortise_node_proposals_total            entries proposed
//	mortise_node_commands_total             commands in them
//	mortise_node_applied_entries_total, _applied_commands_total
//	mortise_node_renewals_total             renewals acknowledged
//	mortise_node_reads_total, _read_rounds_total
//	mortise_node_expired_total              registrations that missed their deadline
//	mortise_node_rejected_total              commands rejected because of a limit
//	mortise_node_name_rejected_total         of them, acquires of a name that took too much of a busy shard
//	mortise_node_outcome_unknown_total      commands whose leader lost its office
//	mortise_node_misdirected_total          raft messages dropped as impossible
//	mortise_node_leader_changes_total       times a replica here came to lead
//	mortise_node_member_changes_total       changes of members that applied under a leader here
//	mortise_node_names_moved_total          names in use that went to other shards
//	mortise_node_slices_moved_total, _returned_total   the slices in which they went, or came back
//	mortise_node_slice_pause_seconds_total, _longest_seconds   how long the names of such a slice waited
//	mortise_node_snapshots_written_total, _installed_total, _snapshot_errors_total
//	mortise_node_stalls_total               pauses of the whole process noticed
//	mortise_node_disk_stalls_total          leaderships given up for a slow disk
//	mortise_node_disk_stalled_seconds       how long the disk has not answered
//	mortise_node_slow_file_operations_total of 0.5 s or longer
//	mortise_node_syncs_total                syncs of the log
//	mortise_node_sync_seconds               histogram of log sync latency
//	mortise_node_step_seconds               histogram of worker step duration
//	mortise_node_disk_bytes                 size of the data directory
//	mortise_node_low_on_space               1 while new locks are rejected for want of disk space
//	mortise_node_gateway_streams            gateways connected
//	mortise_node_slow_gateways_total        disconnected for not reading
//	mortise_node_transport_{sent,received,dropped,breaks,rejected,malformed}_total
//	mortise_node_transport_snapshots_{sent,received,failed,damaged}_total
//	mortise_node_transport_snapshot_bytes_{sent,received}_total
//	mortise_node_map_generation             generation of the placement map in use
//	mortise_node_places_shards              1 on the node that places shards on nodes
//	mortise_node_operators                  changes of members in progress in the cluster
//	mortise_node_migrations                   moves of names in progress in the cluster
package host
