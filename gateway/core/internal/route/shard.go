package route

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// minBackoff is the first delay between retries. It is enough for a leadership transfer within a region.
	minBackoff = 20 * time.Millisecond
	// MaxBackoff caps the exponential backoff between retries, so that it adds little to an election.
	MaxBackoff = 250 * time.Millisecond
	// maxRetryAfter caps the retry delays that the gateway honours, so that a call gets several attempts.
	maxRetryAfter = time.Second
	// MaxHops is the number of leader hints of one term that are followed without a backoff.
	MaxHops = 4
	// discoveryTimeout is how long leader discovery waits for one replica before it tries the next. It exceeds
	// maxRTT.
	discoveryTimeout = time.Second
)

// Shard holds one shard's placement, cached leader and outstanding requests. Its exported fields are read-only.
type Shard struct {
	ID shard.ID
	// Voters lists the node IDs of the voting replicas.
	Voters []uint64
	// Owns is the shard's set of names according to the map, which lags behind migrations.
	Owns []shard.Selector
	// MigrationSource is the shard that is migrating names to this one, or nil.
	MigrationSource *Shard
	// Local is set if the shard is confined to the gateway's region, or if no shard is.
	Local bool
	// LeaderID is the node that leads in Term, or 0 if it is unknown or suspect. Term never decreases (G5).
	LeaderID, Term uint64

	d             *Dispatcher
	bootstrapping bool // the shard has only its bootstrap replica, and no names yet
	spansRegions  bool
	requests      requestList // outstanding, in order of Seq
	frozen        frozenQueue
	silence       silence

	backoffTimer timer.Timer // suspends sending while active
	backoff      Time        // upper bound of the next delay
	hops         int         // leader hints followed since the last success or backoff
	nextVoter    int         // round-robin position of leader discovery
	discovery    *Request    // last used for leader discovery; may have completed

	suspended map[string]bool // the accounts that are backing off
}

func newShard(d *Dispatcher, id shard.ID) *Shard {
	s := &Shard{ID: id, d: d, frozen: frozenQueue{blocked: map[string]uint64{}}, suspended: map[string]bool{}}
	s.frozen.timer.Fire = s.retryDelayed
	s.backoffTimer.Fire = func() {
		s.hops = 0
		s.dispatch()
	}
	return s
}

// Leader returns the cached leader if it is connected, or nil.
func (s *Shard) Leader() *Node { return s.d.connectedNode(s.LeaderID) }

// QuorumTime estimates how long the leader of a shard that spans regions waits for its quorum, which the RTT to the
// leader does not show. It allows two round trips to the farthest voter, because a request can wait for an earlier
// round. It is 0 for other shards, and if s is nil.
func (s *Shard) QuorumTime() (d time.Duration) {
	if s == nil || !s.spansRegions {
		return 0
	}
	for _, id := range s.Voters {
		if n := s.d.connectedNode(id); n != nil {
			d = max(d, 2*n.minRTT)
		}
	}
	return d
}

func (s *Shard) setLeader(node uint64) {
	s.LeaderID = node
	s.d.Version++
}

// Ready reports whether the leader is connected and the shard is not backing off.
func (s *Shard) Ready() bool { return !s.backoffTimer.Active() && s.Leader() != nil }

// Skippable reports whether the shard owns no names yet and its only replica is unreachable. Fan-out queries skip such
// a shard, because the map takes minutes to drop it if that replica is permanently lost.
func (s *Shard) Skippable() bool {
	connected := func(id uint64) bool { return s.d.connectedNode(id) != nil }
	return s.bootstrapping && !slices.ContainsFunc(s.Voters, connected)
}

// LeaderOrVoter returns the leader or, if that is unknown or unreachable, a voter that can send a leader hint. rotation
// selects among the voters. It returns nil if there is neither, or if s is nil.
func (s *Shard) LeaderOrVoter(rotation uint64) *Node {
	if s == nil {
		return nil
	}
	if n := s.Leader(); n != nil {
		return n
	}
	for i := range uint64(len(s.Voters)) {
		// Skip a node whose first frame is still in flight: that frame names all leaders anyway.
		if n := s.d.connectedNode(s.Voters[(rotation+i)%uint64(len(s.Voters))]); n != nil && n.echo != 0 {
			return n
		}
	}
	return nil
}

// Start adds r, which must not be outstanding, to the shard's requests and sends it as soon as possible.
func (s *Shard) Start(r *Request) {
	s.d.lastSeq++
	r.Shard, r.Seq, r.Frozen = s, s.d.lastSeq, false
	s.requests.push(r)
	s.silence.onStart(r, s.d.timers.Now)
	if s.frozen.blocks(r) {
		s.delay(r)
	} else if s.readyFor(r) {
		s.Leader().send(r)
	} else if !s.Ready() {
		s.dispatch()
	}
}

// dispatch sends the leader all requests that are not in flight there, or starts leader discovery if there is no
// connected leader. It does nothing during a backoff.
func (s *Shard) dispatch() {
	if s.requests.first == nil || s.backoffTimer.Active() {
		return
	}
	n := s.Leader()
	if n == nil {
		s.discoverLeader()
		s.backOff(0)
		return
	}
	for r, next := s.requests.first, (*Request)(nil); r != nil; r = next {
		next = r.next
		if s.suspended[r.Msg.Account] {
			continue
		}
		// A node responds to requests in flight even across a term change (G13). Queued acquires are the exception: a
		// re-elected leader no longer knows where to report their grants.
		if r.node != n || r.Waiting && r.term != s.Term {
			r.Ambiguous = r.Ambiguous || r.Sent()
			n.send(r)
		}
	}
}

// discoverLeader sends one request to the next connected voter, which serves it or returns a leader hint. It
// picks the oldest request that is either not in flight or was used for the previous discovery attempt; the
// latter is resent only after a timeout.
func (s *Shard) discoverLeader() {
	r := s.requests.first
	for r != nil && r.InFlight() && r != s.discovery {
		r = r.next
	}
	if r == nil || r.InFlight() && s.d.timers.Now-r.sentAt < r.node.Timeout(discoveryTimeout) {
		return
	}
	for range s.Voters {
		n := s.d.connectedNode(s.Voters[s.nextVoter%len(s.Voters)])
		s.nextVoter++
		if n != nil {
			s.discovery, r.Ambiguous = r, r.Ambiguous || r.Sent()
			n.send(r)
			return
		}
	}
}

// backOff suspends sending for an exponentially growing, jittered delay, unless a backoff is already running. It honors
// a node's retryAfter up to one second.
func (s *Shard) backOff(retryAfter time.Duration) {
	if !s.backoffTimer.Active() {
		s.d.timers.After(&s.backoffTimer, s.d.nextDelay(&s.backoff, retryAfter))
	}
}

// backOffAccount is like backOff after a rejection of r for lack of room. It suspends only the requests of r's account,
// all of them, so that they stay in order (G15).
func (s *Shard) backOffAccount(r *Request, retryAfter time.Duration) {
	account, delay := r.Msg.Account, s.d.nextDelay(&r.backoff, retryAfter)
	if s.suspended[account] {
		return
	}
	s.suspended[account] = true
	s.d.timers.After(&timer.Timer{Fire: func() {
		delete(s.suspended, account)
		s.dispatch()
	}}, delay)
}

// readyFor reports whether r may be sent to the leader now.
func (s *Shard) readyFor(r *Request) bool { return s.Ready() && !s.suspended[r.Msg.Account] }

// nextDelay returns a delay of up to *backoff, which it doubles.
func (d *Dispatcher) nextDelay(backoff *Time, retryAfter time.Duration) Time {
	limit := max(*backoff, minBackoff)
	*backoff = min(2*limit, MaxBackoff)
	return max(limit/2+Time(d.random()%uint64(limit/2+1)), min(retryAfter, maxRetryAfter))
}

// ApplyHint updates the leader cache from a hint, which may be nil. One that names no leader is ignored: its term may
// be that of a failed candidate, while the leader of an earlier term continues. Otherwise a higher term wins (G5), and
// within a term a hint only fills in an unknown leader.
func (d *Dispatcher) ApplyHint(h *nodev1.LeaderHint) {
	s := d.shards[shard.ID(h.GetShard())]
	if s == nil || h.GetNode() == 0 || h.Term < s.Term || h.Term == s.Term && s.LeaderID != 0 {
		return
	}
	newTerm := h.Term > s.Term
	s.Term = h.Term
	s.setLeader(h.Node)
	if newTerm {
		s.backoff, s.hops = 0, 0
	} else {
		s.hops++
		if s.hops > MaxHops {
			return // stale hints may form a cycle, so wait for the backoff
		}
	}
	d.timers.Stop(&s.backoffTimer)
	s.dispatch()
}

// retry handles a retryable failure of r at node n.
func (s *Shard) retry(n *Node, r *Request, resp *nodev1.Response) {
	r.park()
	retryAfter := time.Duration(resp.Failure.GetDetail().GetRetryAfterMs()) * time.Millisecond
	switch reason.Of(resp.Failure) {
	case reason.ShardOverloaded:
		s.backOffAccount(r, retryAfter)
		s.d.ApplyHint(resp.Leader)
		return
	case reason.NotOwner:
		s.onNotOwner(r)
		return
	case reason.Moved:
		s.silence.onResponse(r.Seq, s.d.timers.Now)
		s.onMoved(r, shard.ID(resp.MovedTo))
		return
	case reason.Frozen, reason.LimitsPending:
		s.silence.onResponse(r.Seq, s.d.timers.Now)
		s.onFrozen(r, resp)
		return
	case reason.NotLeader, reason.NoLeader:
		if s.LeaderID == n.ID {
			s.setLeader(0)
		}
	default:
		r.Ambiguous = true
	}
	s.d.ApplyHint(resp.Leader)
	if r.InFlight() {
		return // ApplyHint resent it to the new leader
	}
	if s.LeaderID != n.ID && s.hops <= MaxHops && s.Ready() {
		s.dispatch()
	} else {
		s.backOff(retryAfter)
	}
}
