// Package raftgroup runs one member of a Raft group on etcd/raft. That library implements the consensus algorithm, and
// leaves storage, transport and timing to its user. A [Group] adds storage, transport and timing, as far as they do not
// depend on what the log entries mean. Package worker adds the locks and leases.
//
// The caller passes messages to [Group.Step] and ticks to [Group.Tick], and collects the resulting work with
// [Group.Ready]. Writes are asynchronous. For example, when a follower receives entries, [Group.Append] adds them to
// the in-memory log and asks the [Host] to persist them, and the member continues to run. The follower's
// acknowledgement is sent only after the host reports the write to [Group.Synced] (W1).
//
// # Structure
//
//   - log.go keeps all uncompacted entries in memory, so that raft never reads the disk.
//   - writes.go decides which messages must wait for a sync.
//   - messages.go rejects malformed messages, because some of them would make raft panic.
//   - integrity.go detects from a leader's messages that this member has lost entries that it had acknowledged, for
//     example after a restore from an old copy.
//   - campaign.go starts an election as soon as the connection to the leader breaks, and avoids split votes.
//   - leader.go proposes entries, and drops redundant appends and heartbeats.
//   - readindex.go lets many reads and renewals share one confirmation of the leadership.
//   - confchange.go changes the members, and transfer.go the leader.
//   - quiescence.go stops raft's clock in an idle group, so that one message can carry the heartbeats of all idle
//     groups (docs/internals/quiescence.md).
//
// The package reads the time, writes to disk and sends messages only through the Host, so that it can be simulated. No
// type is safe for concurrent use. Numbers such as W1 refer to the invariants of package worker, whose simulated
// clusters also test this package.
package raftgroup
