package host

import (
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/prometheus/client_golang/prometheus"
)

// sampleInterval is the time between two samples of the workers' statistics.
const sampleInterval = time.Second

// metrics exports the node's Prometheus metrics. Worker statistics are sampled in the background, so that a scrape
// never waits for a worker.
type metrics struct {
	n                        *Node
	syncSeconds, stepSeconds prometheus.Histogram
	latest                   atomic.Pointer[nodeSample]
}

type nodeSample struct {
	workers    []workerSample
	diskBytes  uint64
	lowOnSpace bool
}

type workerSample struct {
	worker.Counters
	replicas, sessions, holds, waits, stateBytes, logBytes, pauses uint64
	quiescent                                                      uint64
	fastLocks, fastBytes                                           int
}

func newMetrics(n *Node) *metrics {
	histogram := func(name, help string) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "mortise", Subsystem: "node", Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(62.5e-6, 2, 18), // up to 8.192 s
		})
	}
	m := &metrics{
		n:           n,
		syncSeconds: histogram("sync_seconds", "Latency of writing and syncing one batch of the log."),
		stepSeconds: histogram("step_seconds", "Duration of one worker step, including the dispatch of its output."),
	}
	m.latest.Store(new(nodeSample))
	return m
}

// sample takes a new sample. It also logs when the disk becomes, or stops being, low on space.
func (m *metrics) sample() {
	n := m.n
	s := &nodeSample{diskBytes: n.storage.log.Stats().DiskUsage, lowOnSpace: n.storage.log.LowOnSpace()}
	if wasLow := m.latest.Load().lowOnSpace; s.lowOnSpace && !wasLow {
		n.proc.log.Warn("the disk is nearly full: the shards that this node leads reject new locks until "+
			"space is freed", "data_dir", n.proc.cfg.DataDir)
	} else if wasLow && !s.lowOnSpace {
		n.proc.log.Info("disk space is available again; accepting new locks", "data_dir", n.proc.cfg.DataDir)
	}
	for _, l := range n.loops() {
		l.call(func(w *worker.Worker) { s.workers = append(s.workers, sampleWorker(w, l.pauses.Load())) })
	}
	m.latest.Store(s)
}

func sampleWorker(w *worker.Worker, pauses uint64) workerSample {
	s := workerSample{Counters: w.Counters(), sessions: uint64(w.Sessions()), pauses: pauses}
	s.fastLocks, s.fastBytes = w.FastLocks()
	for _, id := range w.Shards() {
		x, _ := w.Status(id)
		s.replicas++
		s.stateBytes += uint64(x.MachineBytes)
		s.logBytes += uint64(x.LogBytes)
		if x.Quiescent {
			s.quiescent++
		}
		if x.Ready {
			s.holds += uint64(x.Holds)
			s.waits += uint64(x.Waits)
		}
	}
	return s
}

// add registers mortise_node_<name>, as a counter if the name ends in _total and as a gauge otherwise.
func (m *metrics) add(name, help string, value func() float64) {
	opts := prometheus.Opts{Namespace: "mortise", Subsystem: "node", Name: name, Help: help}
	if strings.HasSuffix(name, "_total") {
		m.n.proc.cfg.Registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts(opts), value))
	} else {
		m.n.proc.cfg.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts), value))
	}
}

// sum adds up a value over the latest samples of all workers.
func (m *metrics) sum(value func(*workerSample) uint64) (total float64) {
	for _, s := range m.latest.Load().workers {
		total += float64(value(&s))
	}
	return total
}

func (m *metrics) register() {
	n, reg := m.n, m.n.proc.cfg.Registry
	info := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: "mortise", Subsystem: "node", Name: "info",
		Help: "Build information; always 1."}, []string{"version"})
	info.WithLabelValues(n.proc.cfg.Version).Set(1)
	reg.MustRegister(info, m.syncSeconds, m.stepSeconds)
	n.gateways.callers.register(reg)
	for _, x := range workerMetrics {
		m.add(x.name, x.help, func() float64 { return m.sum(x.value) })
	}
	for _, x := range transportMetrics {
		m.add("transport_"+x.name+"_total", x.help, func() float64 {
			if mb := n.member.Load(); mb != nil {
				return float64(x.value(&mb.transport.Stats))
			}
			return 0
		})
	}
	m.add("span_freeze_seconds_total", "Total time for which migrated spans were frozen.",
		func() float64 {
			return m.sum(func(s *workerSample) uint64 { return s.FreezeTimeSum }) / float64(time.Second)
		})
	m.add("span_freeze_max_seconds", "Longest freeze of a migrated span since the process started.",
		func() (longest float64) {
			for _, s := range m.latest.Load().workers {
				longest = max(longest, time.Duration(s.FreezeTimeMax).Seconds())
			}
			return longest
		})
	m.add("leaders", "Shards whose leader is on this node and ready to serve.", func() float64 {
		_, _, ready := n.leaders.counts()
		return float64(ready)
	})
	m.add("disk_free_bytes", "Space available on the data directory's file system.", func() float64 {
		free, err := n.storage.log.DiskFree()
		if err != nil {
			return math.NaN()
		}
		return float64(free)
	})
	m.add("gateway_streams", "Connected gateways.", func() float64 { return float64(n.gateways.streamCount()) })
	m.add("peers_relayed", "Nodes that this node calls through another node.",
		func() float64 { return float64(n.peers.conns.Stats().Relayed) })
	m.add("path_changes_total", "Switches between the direct path to a node and relays.",
		func() float64 { return float64(n.peers.conns.Stats().Changes) })
	m.add("relayed_calls_total", "Calls and streams that this node relayed for gateways and other nodes.",
		func() float64 { return float64(n.peers.conns.Stats().Forwarded) })
	m.add("slow_gateways_total", "Gateways disconnected because their outbox overflowed.",
		func() float64 { return float64(n.gateways.slowGateways.Load()) })

	m.add("placement_is_leader", "1 while this node leads the meta shard and runs the placement driver.",
		func() float64 {
			mb := n.member.Load()
			return boolValue(mb != nil && mb.driver.Leads())
		})
	m.add("operators", "Replica changes in progress in the cluster.",
		func() float64 { return float64(len(n.maps.get().GetOperators())) })
	m.add("migrations", "Migrations in progress in the cluster.",
		func() float64 { return float64(len(n.maps.get().GetMigrations())) })
	m.add("map_generation", "Generation of the placement map in use.",
		func() float64 { return float64(n.maps.get().GetGeneration()) })

	m.add("disk_bytes", "Size of the log store on disk.", func() float64 { return float64(m.latest.Load().diskBytes) })
	m.add("low_on_space", "1 while new locks are rejected because the disk is nearly full.",
		func() float64 { return boolValue(m.latest.Load().lowOnSpace) })
	m.add("disk_stalled_seconds", "Age of the oldest pending file operation; 0 below 2 s.", func() float64 {
		if s := n.proc.diskStall.Load(); s != nil {
			return s.Duration.Seconds()
		}
		return 0
	})
	m.add("slow_file_operations_total", "File operations that took 0.5 s or longer.",
		func() float64 { return float64(n.storage.log.Stats().SlowOps) })
	m.add("syncs_total", "Syncs of the log.",
		func() float64 { return float64(n.storage.log.Stats().Syncs) })
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// metricDef defines a metric whose value is read from a statistics struct of type S.
type metricDef[S any] struct {
	name, help string
	value      func(*S) uint64
}

// workerMetrics are summed over the node's workers.
var workerMetrics = []metricDef[workerSample]{
	{"replicas", "Replicas on this node.",
		func(s *workerSample) uint64 { return s.replicas }},
	{"quiescent_replicas", "Replicas of idle shards, which share one heartbeat per pair of nodes.",
		func(s *workerSample) uint64 { return s.quiescent }},
	{"sessions", "Sessions registered in any shard on this node.",
		func(s *workerSample) uint64 { return s.sessions }},
	{"fast_locks", "Fast locks in the shards that this node leads; 0 with the Redis backend.",
		func(s *workerSample) uint64 { return uint64(s.fastLocks) }},
	{"fast_lock_bytes", "Memory used by fast locks.",
		func(s *workerSample) uint64 { return uint64(s.fastBytes) }},
	{"holds", "Strict holds in the shards that this node leads.",
		func(s *workerSample) uint64 { return s.holds }},
	{"waits", "Waits in the shards that this node leads.",
		func(s *workerSample) uint64 { return s.waits }},
	{"state_bytes", "Memory used by state machines.",
		func(s *workerSample) uint64 { return s.stateBytes }},
	{"log_bytes", "Memory used by Raft logs.",
		func(s *workerSample) uint64 { return s.logBytes }},
	{"proposals_total", "Entries proposed.",
		func(s *workerSample) uint64 { return s.Proposals }},
	{"commands_total", "Commands in the entries proposed.",
		func(s *workerSample) uint64 { return s.Commands }},
	{"applied_entries_total", "Entries applied.",
		func(s *workerSample) uint64 { return s.AppliedEntries }},
	{"applied_commands_total", "Commands applied.",
		func(s *workerSample) uint64 { return s.AppliedCommands }},
	{"renewals_total", "Renewals acknowledged.",
		func(s *workerSample) uint64 { return s.Renewals }},
	{"reads_total", "Reads served.",
		func(s *workerSample) uint64 { return s.Reads }},
	{"read_rounds_total", "ReadIndex rounds started.",
		func(s *workerSample) uint64 { return s.ReadIndexRounds }},
	{"expired_total", "Registrations whose lease expired.",
		func(s *workerSample) uint64 { return s.Expired }},
	{"rejected_total", "Commands rejected because of a limit.",
		func(s *workerSample) uint64 { return s.Rejected }},
	{"quota_rejected_total", "Commands that a leader rejected because of a quota.",
		func(s *workerSample) uint64 { return s.QuotaRejected }},
	{"outcome_unknown_total", "Commands with an ambiguous result because the leader stepped down.",
		func(s *workerSample) uint64 { return s.OutcomeUnknown }},
	{"misdirected_total", "Raft messages dropped for an unknown replica, an unknown sender or invalid content.",
		func(s *workerSample) uint64 { return s.Misdirected }},
	{"unplanned_elections_total", "Elections won here, other than by a leader transfer or in a newly added shard.",
		func(s *workerSample) uint64 { return s.UnplannedElections }},
	{"leader_changes_total", "Times that a replica on this node became leader.",
		func(s *workerSample) uint64 { return s.LeaderChanges }},
	{"member_changes_total", "Conf changes applied by leaders on this node.",
		func(s *workerSample) uint64 { return s.MembersChanged }},
	{"names_moved_total", "Locks that leaders on this node migrated to other shards.",
		func(s *workerSample) uint64 { return s.NamesMoved }},
	{"spans_moved_total", "Spans that leaders on this node migrated to other shards.",
		func(s *workerSample) uint64 { return s.SpansMoved }},
	{"spans_aborted_total", "Spans unfrozen at the source because the destination did not import them in time.",
		func(s *workerSample) uint64 { return s.SpansUnfrozen }},
	{"snapshots_written_total", "Snapshots written.",
		func(s *workerSample) uint64 { return s.SnapshotsWritten }},
	{"snapshots_installed_total", "Snapshots installed from peers.",
		func(s *workerSample) uint64 { return s.SnapshotsInstalled }},
	{"snapshot_errors_total", "Failed snapshot writes.",
		func(s *workerSample) uint64 { return s.SnapshotErrors }},
	{"process_pauses_total", "Process pauses detected, counted once per worker.",
		func(s *workerSample) uint64 { return s.pauses }},
	{"disk_stalls_total", "Leaderships given up because of a slow disk.",
		func(s *workerSample) uint64 { return s.DiskStalls }},
}

var transportMetrics = []metricDef[transport.Stats]{
	{"sent", "Raft messages sent to peers.",
		func(s *transport.Stats) uint64 { return s.Sent.Load() }},
	{"received", "Raft messages received from peers.",
		func(s *transport.Stats) uint64 { return s.Received.Load() }},
	{"dropped", "Raft messages dropped because of a full queue or a missing connection.",
		func(s *transport.Stats) uint64 { return s.Dropped.Load() }},
	{"breaks", "Streams to peers that broke.",
		func(s *transport.Stats) uint64 { return s.Breaks.Load() }},
	{"rejected", "Inbound streams and snapshots rejected, for example from another cluster.",
		func(s *transport.Stats) uint64 { return s.Rejected.Load() }},
	{"malformed", "Frames from peers that could not be decoded.",
		func(s *transport.Stats) uint64 { return s.Malformed.Load() }},
	{"snapshots_sent", "Snapshots that a peer installed.",
		func(s *transport.Stats) uint64 { return s.SnapshotsSent.Load() }},
	{"snapshots_received", "Snapshots fully received from peers.",
		func(s *transport.Stats) uint64 { return s.SnapshotsReceived.Load() }},
	{"snapshots_failed", "Failed snapshot transfers to or from peers.",
		func(s *transport.Stats) uint64 { return s.SnapshotsFailed.Load() }},
	{"snapshots_damaged", "Received snapshots that were corrupt; also counted as failed.",
		func(s *transport.Stats) uint64 { return s.SnapshotsDamaged.Load() }},
	{"snapshot_bytes_sent", "Bytes of snapshots sent to peers.",
		func(s *transport.Stats) uint64 { return s.SnapshotBytesSent.Load() }},
	{"snapshot_bytes_received", "Bytes of snapshots received from peers.",
		func(s *transport.Stats) uint64 { return s.SnapshotBytesReceived.Load() }},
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
