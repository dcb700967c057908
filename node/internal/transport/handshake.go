package transport

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
)

// checkHandshake rejects a stream that is misaddressed (invariant TR1). Its errors are written for admins.
func (t *Transport) checkHandshake(cluster string, from, to uint64) (err error) {
	switch {
	case cluster != t.cfg.ClusterID:
		err = status.Errorf(codes.FailedPrecondition,
			"node %d belongs to cluster %.64q, but the node at this address belongs to cluster %q: "+
				"check gossip.join and the advertised addresses of both; to move a node to another cluster, start it "+
				"with an empty data directory", from, cluster, t.cfg.ClusterID)
	case worker.NodeID(to) != t.cfg.Node:
		err = status.Errorf(codes.FailedPrecondition, "node %d dialed node %d, but node %d is at this address: "+
			"check that the two advertise different addresses; if node %d moved, gossip will discover its new "+
			"address once it is running", from, to, t.cfg.Node, to)
	case worker.NodeID(from) == t.cfg.Node:
		err = status.Errorf(codes.FailedPrecondition, "two processes run as node %d of cluster %q: "+
			"stop the one with the copied data directory and restart it with an empty one", from, cluster)
	case from == 0:
		err = status.Error(codes.InvalidArgument, "from_node must be a node ID, not 0")
	}
	if err != nil {
		t.Stats.Rejected.Add(1)
		if t.logLimit.allow(fmt.Sprint(from, " ", err)) {
			t.log.Warn("rejected a stream from a peer", "cluster", cluster, "from", from, "to", to, "error", err)
		}
	}
	return err
}

// handshake is the addressing information in a stream's first frame.
type handshake interface {
	comparable
	GetClusterId() string
	GetFromNode() uint64
	GetToNode() uint64
}

// admit receives and checks a stream's handshake. frameName is the name of the expected first frame, for error
// messages. On success the caller must call t.work.Done.
func admit[Q any, O handshake](
	t *Transport, recv func() (*Q, error), handshakeOf func(*Q) O, frameName string,
) (o O, err error) {
	if !t.startWork() {
		return o, errClosing
	}
	defer func() {
		if err != nil {
			t.work.Done()
		}
	}()
	first, err := recv()
	if err != nil {
		return o, err
	}
	var none O
	if o = handshakeOf(first); o == none {
		return o, status.Errorf(codes.InvalidArgument, "the first frame must be a %s", frameName)
	}
	return o, t.checkHandshake(o.GetClusterId(), o.GetFromNode(), o.GetToNode())
}

// AskLastSeen returns the latest position that node to has seen of node from, or nil if it has seen none or does not
// respond. It performs only the handshake of a Raft stream, so it needs no Transport. The stream ends with ctx.
func AskLastSeen(ctx context.Context, cc grpc.ClientConnInterface, cluster string, from, to uint64) *nodev1.Position {
	s, err := nodev1.NewPeerServiceClient(cc).Raft(ctx)
	if err != nil {
		return nil
	}
	hello := &nodev1.RaftHello{ClusterId: cluster, FromNode: from, ToNode: to, Class: classNames[classControl]}
	_ = s.Send(&nodev1.RaftRequest{Hello: hello}) // if Send fails, so does Recv
	r, _ := s.Recv()
	return r.GetLastSeen()
}

var errStarting = status.Error(codes.Unavailable, "the node is starting")

// ServeLastSeen implements PeerService.Raft for a node that has no Transport yet. It accepts no stream, but tells the
// sender its last position. Loading replicas can take long enough for an old copy to elect a leader meanwhile.
func ServeLastSeen(
	s grpc.BidiStreamingServer[nodev1.RaftRequest, nodev1.RaftResponse], cluster string, node uint64, w Witness,
) error {
	first, err := s.Recv()
	if h := first.GetHello(); h.GetClusterId() == cluster && h.GetToNode() == node {
		err = s.Send(&nodev1.RaftResponse{LastSeen: w.LastSeen(worker.NodeID(h.FromNode))})
	}
	return cmp.Or(err, errStarting)
}

// isPermanent reports whether err is a rejection that will persist until an admin intervenes.
func isPermanent(err error) bool {
	c := status.Code(err)
	return c == codes.FailedPrecondition || c == codes.InvalidArgument || c == codes.Unimplemented
}

const (
	logInterval = time.Minute
	maxLogKeys  = 256
)

// logLimiter suppresses repeated log messages. It is safe for concurrent use.
type logLimiter struct {
	mu         sync.Mutex
	lastLogged map[string]time.Time
}

// allow returns true at most once per logInterval for each key, unless more than maxLogKeys are in use.
func (r *logLimiter) allow(text string) bool {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if at, ok := r.lastLogged[text]; ok && now.Sub(at) < logInterval {
		return false
	}
	if r.lastLogged == nil || len(r.lastLogged) >= maxLogKeys {
		r.lastLogged = map[string]time.Time{}
	}
	r.lastLogged[text] = now
	return true
}
