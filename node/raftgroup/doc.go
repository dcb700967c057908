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
//   - campaign.go starts an election as soon as the connection to the leader breaks or another voter's campaign
//     fails, and avoids split votes.
//   - leader.go proposes entries, and drops redundant appends and heartbeats.
//   - readindex.go lets many reads and renewals share one confirmation of the leadership.
//   - confchange.go changes the members, and transfer.go the leader.
//   - quiescence.go stops raft's clock in an idle group, so that one message can carry the heartbeats of all idle
//     groups (docs/internals/quiescence.md).
//
// The package reads the time, writes to disk and sends messages only through the Host, so that it can be simulated. No
// type is safe for concurrent use. Numbers such as W1 refer to the invariants of package worker, whose simulated
// clusters also test this package.
//
// # Quiescence
//
// A leader becomes quiescent at the start of a round if raft has nothing left to do:
//
//   - It has neither proposed nor needed a ReadIndex round for a read since the previous round. A shard in use would
//     only wake again.
//   - It has applied its whole log, including an entry of its term, so its state is current for the renewals that it
//     serves.
//   - No ReadIndex round, transfer, resignation, conf change or outgoing migration is in progress. These activities
//     need raft's messages or its timeouts.
//   - Every other member has the whole log, or has not responded for an election timeout. A member that is catching up
//     needs raft's retries, but one dead node must not keep all its groups awake.
//   - A quorum of voters has the whole log, and has responded recently. Only those voters can accept beats, and a
//     leader without a quorum must step down.
//
// A follower passes a new beat to raft as an ordinary heartbeat, and accepts repetitions of that beat without calling
// raft. The beat for a member that lacks entries is never accepted. When such a member returns, its ordinary heartbeat
// response wakes the leader, which sends the missing entries.
//
// Raft's safety does not depend on its clock, and a beat that is passed to raft is a heartbeat that raft could have
// sent. It remains to show that an accepted round confirms the leadership as ReadIndex does (W23):
//
//  1. The round began after the request. Requests are attached before the round is sent, and round numbers rise within
//     a process. A response from before a restart cannot be mistaken for a new response, because it repeats the beat's
//     term, and a restarted leader has a later term.
//  2. Each member of the quorum was still in the term when it responded, because every input that could change the term
//     wakes the member first. This also holds for the leader, which counts itself. A beat names the replica, so a
//     replacement on the same node cannot accept the beat. Nor can a replica that a recovery has isolated (W19).
//  3. The quorum is raft's. It is a majority of the voters of the applied configuration, which is not joint and cannot
//     change without a proposal.
//  4. The state is current, because the leader has applied its whole log, which ends in its own term.
//
// A leader of a later term needs a vote from one member of that quorum, so no such leader was elected before the round
// began.
package raftgroup
