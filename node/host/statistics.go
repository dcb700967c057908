package host

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/prometheus/client_golang/prometheus"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// statistics is what the loops last said of themselves, for metrics: scrapes
// must not wait for a loop.
type statistics struct {
	replicas, sessions int
	holds, waits       int
	stateBytes         int64
	logBytes           int64
	diskBytes          uint64
	worker.Counters
	stalls     uint64
	lowOnSpace bool
}

// keepStatistics gathers once a second.
func (n *Node) keepStatistics() {
	t := time.NewTicker(time.Second)
	defer t.Stop()
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
		s := &statistics{diskBytes: n.diskBytes(), lowOnSpace: n.store.LowOnSpace()}
		if was := n.reported.Load(); s.lowOnSpace && (was == nil || !was.lowOnSpace) {
			n.log.Warn("the disk is nearly full: the shards that this node leads reject new locks until space is freed", "data_dir", n.cfg.DataDir)
		} else if was != nil && was.lowOnSpace && !s.lowOnSpace {
			n.log.Info("the disk has room again: new locks are granted", "data_dir", n.cfg.DataDir)
		}
		for _, l := range n.loops() {
			s.stalls += l.stalls.Load()
			l.call(func(w *worker.Worker) { s.add(w) })
		}
		n.reported.Store(s)
	}
}

func (s *statistics) add(w *worker.Worker) {
	for _, id := range w.Shards() {
		x, _ := w.Status(id)
		s.replicas++
		s.stateBytes += x.MachineBytes
		s.logBytes += x.LogBytes
		if x.Ready {
			s.holds += x.Holds
			s.waits += x.Waits
		}
	}
	s.sessions += w.Sessions()
	c := w.Counters()
	s.Proposals += c.Proposals
	s.Commands += c.Commands
	s.AppliedEntries += c.AppliedEntries
	s.AppliedCommands += c.AppliedCommands
	s.Expired += c.Expired
	s.Renewals += c.Renewals
	s.Reads += c.Reads
	s.Rounds += c.Rounds
	s.Rejected += c.Rejected
	s.NameRejected += c.NameRejected
	s.Misdirected += c.Misdirected
	s.OutcomeUnknown += c.OutcomeUnknown
	s.LeaderChanges += c.LeaderChanges
	s.UnplannedElections += c.UnplannedElections
	s.SnapshotsWritten += c.SnapshotsWritten
	s.SnapshotsInstalled += c.SnapshotsInstalled
	s.SnapshotErrors += c.SnapshotErrors
	s.DiskStalls += c.DiskStalls
	s.MembersChanged += c.MembersChanged
	s.SlicesMoved += c.SlicesMoved
	s.NamesMoved += c.NamesMoved
	s.SlicesUnfrozen += c.SlicesUnfrozen
	s.PauseSum += c.PauseSum
	s.PauseLongest = max(s.PauseLongest, c.PauseLongest)
}

// diskBytes is the size of the log store.
func (n *Node) diskBytes() uint64 { return n.store.Stats().DiskUsage }

// Ready: the node belongs to a cluster, every lock shard that it has a replica of has
// a leader, here or elsewhere, and its disk answers. Locks don't wait for the meta
// shard, which a region that is cut off from the others may have lost.
func (n *Node) Ready() bool { return n.Unready() == "" }

// Unready says why the node is not ready; empty if it is. It never waits.
func (n *Node) Unready() string {
	if why := n.unfit(); why != "" {
		return why
	}
	if known, led, _ := n.leaders.counts(); led < known {
		return fmt.Sprintf("%d of the %d lock shards with a replica on this node have no leader", known-led, known)
	}
	return ""
}

// unfit says why the node can't take work over; empty if it can. A shard that lost
// its majority is no reason: the nodes that are left have to take over what others
// of the dead ones' shards need, before those lose theirs, too.
func (n *Node) unfit() string {
	if n.dead.Load() {
		return "the node can't go on; its log says why"
	}
	if s := n.stalled.Load(); s != nil {
		return "the disk does not answer: " + s.String()
	}
	switch {
	case n.draining.Load():
		return "the node is stopping"
	case n.loops() == nil:
		return "the node belongs to no cluster yet; mortise server init makes one"
	case n.removed():
		return "the node has left the cluster and can be stopped for good"
	}
	return ""
}

func (n *Node) updateHealth() {
	s := healthpb.HealthCheckResponse_NOT_SERVING
	if n.Ready() {
		s = healthpb.HealthCheckResponse_SERVING
	}
	n.health.SetServingStatus("", s)
}

// registerMetrics registers everything that doc.go lists.
func (n *Node) registerMetrics() {
	reg := n.cfg.Registry
	stat := func(f func(*statistics) float64) func() float64 {
		return func() float64 {
			if s := n.reported.Load(); s != nil {
				return f(s)
			}
			return 0
		}
	}
	gauge := func(name, help string, f func() float64) {
		reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "mortise", Subsystem: "node", Name: name, Help: help}, f))
	}
	counter := func(name, help string, f func() float64) {
		reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Namespace: "mortise", Subsystem: "node", Name: name, Help: help}, f))
	}
	info := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: "mortise", Subsystem: "node", Name: "info", Help: "The build; always 1."}, []string{"version"})
	info.WithLabelValues(n.cfg.Version).Set(1)
	reg.MustRegister(info)

	gauge("replicas", "Replicas hosted.", stat(func(s *statistics) float64 { return float64(s.replicas) }))
	gauge("leaders", "Replicas that lead and are ready.", func() float64 { _, _, ready := n.leaders.counts(); return float64(ready) })
	gauge("sessions", "Sessions registered in any shard hosted.", stat(func(s *statistics) float64 { return float64(s.sessions) }))
	gauge("holds", "Holds in shards led.", stat(func(s *statistics) float64 { return float64(s.holds) }))
	gauge("waits", "Waits in shards led.", stat(func(s *statistics) float64 { return float64(s.waits) }))
	gauge("state_bytes", "Memory of all state machines.", stat(func(s *statistics) float64 { return float64(s.stateBytes) }))
	gauge("log_bytes", "Memory of all live logs.", stat(func(s *statistics) float64 { return float64(s.logBytes) }))
	gauge("disk_bytes", "Size of the log store on disk.", stat(func(s *statistics) float64 { return float64(s.diskBytes) }))
	gauge("low_on_space", "1 while new locks are rejected because the disk is nearly full.", stat(func(s *statistics) float64 {
		if s.lowOnSpace {
			return 1
		}
		return 0
	}))
	gauge("gateway_streams", "Gateways connected.", func() float64 { return float64(n.streams.count()) })
	gauge("places_shards", "1 while this node leads the meta shard and places shards on nodes.", func() float64 {
		if r := n.running.Load(); r != nil && r.driver.Leads() {
			return 1
		}
		return 0
	})
	gauge("operators", "Changes of shards' members in progress in the whole cluster.", func() float64 { return float64(len(n.placed.Load().GetOperators())) })
	gauge("migrations", "Names on their way from one shard to another, as migrations in progress in the whole cluster.", func() float64 { return float64(len(n.placed.Load().GetMigrations())) })
	gauge("map_generation", "Generation of the placement map in use.", func() float64 { return float64(n.placed.Load().GetGeneration()) })

	n.callers.register(reg)
	counter("proposals_total", "Entries proposed.", stat(func(s *statistics) float64 { return float64(s.Proposals) }))
	counter("commands_total", "Commands in the entries proposed.", stat(func(s *statistics) float64 { return float64(s.Commands) }))
	counter("applied_entries_total", "Entries applied.", stat(func(s *statistics) float64 { return float64(s.AppliedEntries) }))
	counter("applied_commands_total", "Commands applied.", stat(func(s *statistics) float64 { return float64(s.AppliedCommands) }))
	counter("renewals_total", "Renewals acknowledged.", stat(func(s *statistics) float64 { return float64(s.Renewals) }))
	counter("reads_total", "Reads served.", stat(func(s *statistics) float64 { return float64(s.Reads) }))
	counter("read_rounds_total", "Confirmations of leadership begun.", stat(func(s *statistics) float64 { return float64(s.Rounds) }))
	counter("expired_total", "Registrations that missed their deadline.", stat(func(s *statistics) float64 { return float64(s.Expired) }))
	counter("rejected_total", "Commands rejected because of a limit.", stat(func(s *statistics) float64 { return float64(s.Rejected) }))
	counter("name_rejected_total", "Acquires rejected because their name took too much of a busy shard.", stat(func(s *statistics) float64 { return float64(s.NameRejected) }))
	counter("outcome_unknown_total", "Commands whose leader lost its office.", stat(func(s *statistics) float64 { return float64(s.OutcomeUnknown) }))
	counter("misdirected_total", "Raft messages dropped as impossible.", stat(func(s *statistics) float64 { return float64(s.Misdirected) }))
	counter("unplanned_elections_total", "Elections won here, other than by a leader transfer or in a newly added shard.",
		stat(func(s *statistics) float64 { return float64(s.UnplannedElections) }))
	counter("leader_changes_total", "Times a replica here came to lead.", stat(func(s *statistics) float64 { return float64(s.LeaderChanges) }))
	counter("member_changes_total", "Changes of a shard's members that applied while its leader was here.", stat(func(s *statistics) float64 { return float64(s.MembersChanged) }))
	counter("names_moved_total", "Names in use that leaders here handed to other shards.", stat(func(s *statistics) float64 { return float64(s.NamesMoved) }))
	counter("slices_moved_total", "Slices of names that leaders here handed to other shards; each paused its names once.", stat(func(s *statistics) float64 { return float64(s.SlicesMoved) }))
	counter("slices_returned_total", "Slices of names that another shard did not take in within a second, and that are served here again.", stat(func(s *statistics) float64 { return float64(s.SlicesUnfrozen) }))
	counter("slice_pause_seconds_total", "How long the names of moved slices waited; by slices moved it is the mean.", stat(func(s *statistics) float64 { return float64(s.PauseSum) / 1e9 }))
	gauge("slice_pause_longest_seconds", "The longest that names of a moved slice waited, since the start.", stat(func(s *statistics) float64 { return float64(s.PauseLongest) / 1e9 }))
	counter("snapshots_written_total", "Snapshots written.", stat(func(s *statistics) float64 { return float64(s.SnapshotsWritten) }))
	counter("snapshots_installed_total", "Snapshots of peers installed.", stat(func(s *statistics) float64 { return float64(s.SnapshotsInstalled) }))
	counter("snapshot_errors_total", "Snapshots that could not be written.", stat(func(s *statistics) float64 { return float64(s.SnapshotErrors) }))
	counter("stalls_total", "Pauses of the whole process noticed.", stat(func(s *statistics) float64 { return float64(s.stalls) }))
	counter("disk_stalls_total", "Leaderships given up for a slow disk.", stat(func(s *statistics) float64 { return float64(s.DiskStalls) }))
	gauge("disk_stalled_seconds", "How long the oldest file operation has not come back; 0 below 2 s.", func() float64 {
		if s := n.stalled.Load(); s != nil {
			return s.For.Seconds()
		}
		return 0
	})
	counter("slow_file_operations_total", "File operations that took 0.5 s or longer.", func() float64 { return float64(n.store.Stats().SlowOps) })
	counter("slow_gateways_total", "Gateways disconnected for not reading.", func() float64 { return float64(n.streams.slow.Load()) })

	counter("syncs_total", "Syncs of the log.", func() float64 { return float64(n.store.Stats().Syncs) })
	for _, m := range []struct {
		name, help string
		count      func(*transport.Stats) uint64
	}{
		{"sent", "Raft messages sent to peers.", func(s *transport.Stats) uint64 { return s.Sent.Load() }},
		{"received", "Raft messages received from peers.", func(s *transport.Stats) uint64 { return s.Received.Load() }},
		{"dropped", "Raft messages dropped for want of room or of a connection.", func(s *transport.Stats) uint64 { return s.Dropped.Load() }},
		{"breaks", "Streams to peers that broke.", func(s *transport.Stats) uint64 { return s.Breaks.Load() }},
		{"rejected", "Streams and snapshots of peers rejected, those of another cluster, say.", func(s *transport.Stats) uint64 { return s.Rejected.Load() }},
		{"malformed", "Frames of peers that could not be decoded.", func(s *transport.Stats) uint64 { return s.Malformed.Load() }},
		{"snapshots_sent", "Snapshots that a peer installed.", func(s *transport.Stats) uint64 { return s.SnapshotsSent.Load() }},
		{"snapshots_received", "Snapshots received whole from peers.", func(s *transport.Stats) uint64 { return s.SnapshotsReceived.Load() }},
		{"snapshots_failed", "Snapshots to or from peers that failed; they are tried again.", func(s *transport.Stats) uint64 { return s.SnapshotsFailed.Load() }},
		{"snapshots_damaged", "Snapshots of peers that arrived damaged; they count as failed, too.", func(s *transport.Stats) uint64 { return s.SnapshotsDamaged.Load() }},
		{"snapshot_bytes_sent", "Bytes of snapshots sent to peers.", func(s *transport.Stats) uint64 { return s.SnapshotBytesSent.Load() }},
		{"snapshot_bytes_received", "Bytes of snapshots received from peers.", func(s *transport.Stats) uint64 { return s.SnapshotBytesReceived.Load() }},
	} {
		counter("transport_"+m.name+"_total", m.help, func() float64 {
			if n.loops() == nil {
				return 0
			}
			return float64(m.count(&n.transport.Stats))
		})
	}
}

// collector emits metrics that are read when scraped.
type collector struct {
	desc *prometheus.Desc
	emit func(chan<- prometheus.Metric)
}

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) { c.emit(ch) }
