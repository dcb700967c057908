package nodestatus

import (
	"cmp"
	"math"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/observe/scrape"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
)

// SampleInterval is the time between two samples of the workers' statistics.
const SampleInterval = time.Second

// Metrics exports the node's Prometheus metrics. Worker statistics are sampled in the background, so that a scrape
// never waits for a worker.
type Metrics struct {
	reporter                 *Reporter
	SyncSeconds, StepSeconds prometheus.Histogram
	latest                   atomic.Pointer[workerSample]
}

// workerSample has the sums over all workers.
type workerSample struct {
	worker.Counters
	replicas, quiescent, holds, waits, stateBytes, logBytes, pauses uint64
	registrations, fastLocks, fastBytes                             int
}

// NewMetrics returns metrics that are not registered yet.
func NewMetrics(sr *Reporter) *Metrics {
	histogram := func(name, help string) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "mortise", Subsystem: "node", Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(62.5e-6, 2, 18), // up to 8.192 s
		})
	}
	m := &Metrics{
		reporter:    sr,
		SyncSeconds: histogram("sync_seconds", "Latency of writing and syncing one batch of the log."),
		StepSeconds: histogram("step_seconds", "Duration of one worker step, including the dispatch of its output."),
	}
	m.latest.Store(new(workerSample))
	return m
}

// Sample takes a new sample.
func (m *Metrics) Sample() {
	sr := m.reporter
	s, resources := &workerSample{pauses: sr.Proc.PauseCount()}, sr.Gateways.SampleOutboxes()
	var limits *limit.Table
	usage := map[string]limit.Usage{}
	sr.Proc.Config.Monitor.CountLocks(func(teams []*nodev1.AccountReport, totals []*nodev1.AccountTotal) (_, _ uint64) {
		for _, l := range sr.Member().Loops() {
			l.Call(func(wk *worker.Worker) {
				s.add(wk)
				wk.AddCounts(teams, totals)
				limits = wk.AddLimitUsage(usage)
				resources = append(resources, wk.SampleResources()...)
			})
		}
		return s.holds, s.waits
	})
	sr.Proc.Config.Monitor.Record(resources)
	sr.Proc.Config.Monitor.RecordLimits(limits, usage)
	m.latest.Store(s)
}

func (s *workerSample) add(w *worker.Worker) {
	c := w.Counters()
	longest := max(s.FreezeTimeMax, c.FreezeTimeMax)
	for field, sum := range reflect.ValueOf(&s.Counters).Elem().Fields() {
		sum.SetUint(sum.Uint() + reflect.ValueOf(c).FieldByIndex(field.Index).Uint())
	}
	s.FreezeTimeMax = longest
	locks, bytes := w.FastLocks()
	s.fastLocks, s.fastBytes = s.fastLocks+locks, s.fastBytes+bytes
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
			s.registrations += x.Sessions
		}
	}
}

// Register must be called once. drives reports whether the placement driver runs on this node.
func (m *Metrics) Register(drives func() bool) {
	m.reporter.Proc.Config.Registry.MustRegister(m.SyncSeconds, m.StepSeconds, scrape.Func(func(to scrape.Metrics) {
		to.Prefix = "mortise_node_"
		m.reporter.export(to, drives())
		m.latest.Load().export(to)
		if mb := m.reporter.Member(); mb != nil {
			exportTransport(to, &mb.Transport.Stats)
		} else {
			exportTransport(to, new(transport.Stats))
		}
	}))
}

func (sr *Reporter) export(m scrape.Metrics, drives bool) {
	m.Labeled("info", "Build information; always 1.", "version")(1, sr.Proc.Config.Version)
	sr.Gateways.Export(m)
	_, _, leaders := sr.Leaders.Counts()
	paths, current := sr.Peers.Conns.Stats(), sr.Maps.Get()
	m.Add("leaders", "Shards whose leader is on this node and ready to serve.", leaders)
	m.Add("delay_seconds", "Typical time that this node adds to a request by waiting for its CPU, disk and network.",
		sr.Vitals.Delay())
	m.Add("peers_relayed", "Nodes that this node calls through another node.", paths.Relayed)
	m.Add("path_changes_total", "Switches between the direct path to a node and relays.", paths.Changes)
	m.Add("relayed_calls_total", "Calls and streams that this node relayed for gateways and other nodes.",
		paths.Forwarded)
	m.Add("placement_is_leader", "1 while this node leads the meta shard and runs the placement driver.",
		drives)
	m.Add("operators", "Replica changes in progress in the cluster.", len(current.GetOperators()))
	m.Add("migrations", "Migrations in progress in the cluster.", len(current.GetMigrations()))
	m.Add("map_generation", "Generation of the placement map in use.", current.GetGeneration())

	store, stall, free := sr.Storage.Log.Stats(), cmp.Or(sr.Proc.DiskStall.Load(), new(disk.Stall)), math.NaN()
	if bytes, err := sr.Storage.Log.DiskFree(); err == nil {
		free = float64(bytes)
	}
	m.Add("disk_free_bytes", "Space available on the data directory's file system.", free)
	m.Add("disk_bytes", "Size of the log store on disk.", store.DiskUsage)
	m.Add("low_on_space", "1 while the disk is nearly full.", sr.Storage.Log.LowOnSpace())
	m.Add("disk_stalled_seconds", "Age of the oldest pending file operation; 0 below 2 s.", stall.Duration)
	m.Add("slow_file_operations_total", "File operations that took 0.5 s or longer.", store.SlowOps)
	m.Add("syncs_total", "Syncs of the log.", store.Syncs)
}

func (s *workerSample) export(m scrape.Metrics) {
	m.Add("replicas", "Replicas on this node.", s.replicas)
	m.Add("quiescent_replicas", "Replicas of idle shards, which share one heartbeat per pair of nodes.", s.quiescent)
	m.Add("registrations", "Registrations of sessions in the shards that this node leads.", s.registrations)
	m.Add("fast_locks", "Fast locks in the shards that this node leads; 0 with the Redis backend.", s.fastLocks)
	m.Add("fast_lock_bytes", "Memory used by fast locks.", s.fastBytes)
	m.Add("holds", "Strict holds in the shards that this node leads.", s.holds)
	m.Add("waits", "Waits in the shards that this node leads.", s.waits)
	m.Add("state_bytes", "Memory used by state machines.", s.stateBytes)
	m.Add("log_bytes", "Memory used by Raft logs.", s.logBytes)
	m.Add("proposals_total", "Entries proposed.", s.Proposals)
	m.Add("commands_total", "Commands in the entries proposed.", s.Commands)
	m.Add("applied_entries_total", "Entries applied.", s.AppliedEntries)
	m.Add("applied_commands_total", "Commands applied.", s.AppliedCommands)
	m.Add("renewals_total", "Renewals acknowledged.", s.Renewals)
	m.Add("reads_total", "Reads served.", s.Reads)
	m.Add("read_rounds_total", "ReadIndex rounds started.", s.ReadIndexRounds)
	m.Add("expired_total", "Registrations whose lease expired.", s.Expired)
	m.Add("rejected_total", "Commands rejected because of a limit.", s.Rejected)
	m.Add("quota_rejected_total", "Commands that a leader rejected because of a quota.", s.QuotaRejected)
	m.Add("outcome_unknown_total", "Commands with an ambiguous result because the leader stepped down.",
		s.OutcomeUnknown)
	m.Add("misdirected_total", "Raft messages dropped for an unknown replica, an unknown sender or invalid content.",
		s.Misdirected)
	m.Add("unplanned_elections_total", "Elections won here, other than by a leader transfer or in a newly added shard.",
		s.UnplannedElections)
	m.Add("leader_changes_total", "Times that a replica on this node became leader.", s.LeaderChanges)
	m.Add("member_changes_total", "Conf changes applied by leaders on this node.", s.MembersChanged)
	m.Add("names_moved_total", "Locks that leaders on this node migrated to other shards.", s.NamesMoved)
	m.Add("spans_moved_total", "Spans that leaders on this node migrated to other shards.", s.SpansMoved)
	m.Add("spans_aborted_total", "Spans unfrozen at the source because the destination did not import them in time.",
		s.SpansUnfrozen)
	m.Add("snapshots_written_total", "Snapshots written.", s.SnapshotsWritten)
	m.Add("snapshots_installed_total", "Snapshots installed from peers.", s.SnapshotsInstalled)
	m.Add("snapshot_errors_total", "Failed snapshot writes.", s.SnapshotErrors)
	m.Add("process_pauses_total", "Times that the process did not run for over 0.5 s.", s.pauses)
	m.Add("disk_stalls_total", "Leadership transfers begun because of a stalled disk.", s.DiskStalls)
	m.Add("leaders_excluded_total", "Times that a follower left a leader that was late or had a stalled disk.",
		s.LeadersExcluded)
	m.Add("span_freeze_seconds_total", "Total time for which migrated spans were frozen.",
		time.Duration(s.FreezeTimeSum))
	m.Add("span_freeze_max_seconds", "Longest freeze of a migrated span since the process started.",
		time.Duration(s.FreezeTimeMax))
}

func exportTransport(m scrape.Metrics, s *transport.Stats) {
	m.Prefix += "transport_"
	m.Add("sent_total", "Raft messages sent to peers.", s.Sent.Load())
	m.Add("received_total", "Raft messages received from peers.", s.Received.Load())
	m.Add("dropped_total", "Raft messages dropped because of a full queue or a missing connection.", s.Dropped.Load())
	m.Add("breaks_total", "Streams to peers that broke.", s.Breaks.Load())
	m.Add("rejected_total", "Inbound streams and snapshots rejected, for example from another cluster.",
		s.Rejected.Load())
	m.Add("malformed_total", "Frames from peers that could not be decoded.", s.Malformed.Load())
	m.Add("snapshots_sent_total", "Snapshots that a peer installed.", s.SnapshotsSent.Load())
	m.Add("snapshots_received_total", "Snapshots fully received from peers.", s.SnapshotsReceived.Load())
	m.Add("snapshots_failed_total", "Failed snapshot transfers to or from peers.", s.SnapshotsFailed.Load())
	m.Add("snapshots_damaged_total", "Received snapshots that were corrupt; also counted as failed.",
		s.SnapshotsDamaged.Load())
	m.Add("snapshot_bytes_sent_total", "Bytes of snapshots sent to peers.", s.SnapshotBytesSent.Load())
	m.Add("snapshot_bytes_received_total", "Bytes of snapshots received from peers.", s.SnapshotBytesReceived.Load())
}
