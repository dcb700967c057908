package host

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
)

// dispatch executes the output of a worker's step. Raft messages are sent before the log is written, so that a leader
// and its followers write in parallel.
func (n *Node) dispatch(l *workerpool.Loop, out *worker.Output) {
	mb := n.member.Load()
	if errors.Is(out.Fatal, logstore.ErrCorrupt) {
		out.Fatal = n.quarantine(out.Fatal)
	}
	n.send(out.Messages)
	if len(out.Appends) > 0 {
		// Clone the slice, because the worker reuses it in its next step.
		n.storage.Log.Submit(slices.Clone(out.Appends))
	}
	if len(out.Replies) > 0 && !n.proc.Failed.Load() {
		n.gateways.Deliver(out.Replies)
	}
	if len(out.Leaders) > 0 {
		hints := n.leaders.Update(out.Leaders)
		if slices.ContainsFunc(out.Leaders, func(c worker.LeaderChange) bool { return c.Shard == 0 }) {
			n.placement.Driver.Wake()
		}
		n.gateways.BroadcastLeaders(hints)
		n.updateHealth()
	}
	for _, s := range out.MigrationSteps {
		mb.Relay.Send(l, s)
	}
	for i := range out.Snapshots {
		n.storage.Snapshots.WriteAsync(out.Snapshots[i], func(w worker.SnapshotWritten) {
			l.Post(func(in *worker.Input) { in.SnapshotsWritten = append(in.SnapshotsWritten, w) })
		})
	}
	for _, f := range out.RemoveFiles {
		n.storage.Snapshots.RemoveAsync(f)
	}
	if out.Map != nil {
		n.maps.Set(out.Map) // before the proposals complete, so that their callers see the change
	}
	for _, r := range out.Results {
		mb.Workers.Complete(r)
	}
	for i := range out.Losses {
		l := &out.Losses[i]
		n.reporter.RecordLoss(l)
		if l.Counted {
			n.proc.Config.Monitor.Lost(l.Shard, &l.Loss)
		}
	}
	for _, w := range out.Waits {
		n.proc.Config.Monitor.Waited(w.Account, w.Name, w.Duration)
	}
	for _, g := range out.Logs {
		n.proc.Log.Log(context.Background(), slog.Level(g.Level), g.Message, append([]any{"shard", uint32(g.Shard)},
			g.Args...)...)
	}
	if out.Fatal != nil {
		n.fatal(out.Fatal)
	}
}

// send passes Raft messages to the transport, unless the node has failed. Its workers run until the process exits.
func (n *Node) send(messages []worker.RaftMessage) {
	if len(messages) > 0 && !n.proc.Failed.Load() {
		n.member.Load().Transport.Send(messages)
	}
}

// onSynced is the log store's callback for writes that have become durable.
func (n *Node) onSynced(writes []logstore.Append) {
	if mb := n.member.Load(); mb != nil {
		mb.Workers.DeliverSynced(writes)
	} else {
		n.storage.Synced(len(writes))
	}
}

// installSnapshot restores a received snapshot in the caller's goroutine and passes it to the shard's worker.
func (n *Node) installSnapshot(m worker.RaftMessage) (err error) {
	m.Restored, m.RestoredMap, err = lifecycle.Restore(&n.storage, m.Shard, m.SnapshotFile)
	if err != nil {
		_ = n.storage.Snapshots.Remove(m.SnapshotFile)
		return err
	}
	n.member.Load().Workers.Deliver([]worker.RaftMessage{m})
	return nil
}
