package route

import (
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// stallTime is how much longer than usual a shard may take to respond before it counts as stalled. A client's
	// window has room for the calls of that long, so a steady client's calls to other shards never wait.
	stallTime = 500 * time.Millisecond
	// maxUsualLatency bounds the allowance for a congested leader, so that a stall is known before a slot ends.
	maxUsualLatency = time.Second
)

// silence tracks for how long a shard has owed the gateway a response. It continues if the requests are abandoned,
// because that says nothing about the shard. A wrong verdict costs a client one round trip, and moves the rejected
// calls to a small window. If the shard is merely overloaded, that window can delay those calls by several seconds.
type silence struct {
	awaited uint64 // the Seq of the latest request, or 0 once that has had a response
	since   Time
}

func (s *silence) onStart(r *Request, now Time) {
	if r.Msg.GetDescribe().GetWaitMs() > 0 {
		return
	}
	if s.awaited == 0 {
		s.since = now
	}
	s.awaited = r.Seq
}

func (s *silence) onResponse(r *Request, now Time) {
	s.since = now
	if r.Seq >= s.awaited {
		s.awaited = 0
	}
}

// Stalled returns the rejection of a call with fail_fast if the name's shard has stopped responding, or nil. Only the
// gateway knows a name's shard, and a client needs it to keep such calls from filling its window.
func (d *Dispatcher) Stalled(name string) *lockv1.Failure {
	s := d.shardOf(name)
	if s == nil || s.silence.awaited == 0 {
		return nil
	}
	limit := stallTime + s.QuorumTime()
	if n := s.Leader(); n != nil {
		limit += n.networkTime() + min(n.congestion.latency, maxUsualLatency)
	}
	if d.timers.Now-s.silence.since <= limit {
		return nil
	}
	return s.stalled("has no leader that responds to this gateway")
}

func (s *Shard) stalled(state string) *lockv1.Failure {
	return s.failure(codes.Unavailable, reason.ShardStalled, 0, fmt.Sprintf("shard %d %s", s.ID, state))
}
