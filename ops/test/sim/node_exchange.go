package sim

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// nodeStream is the node's end of a gateway's Exchange stream.
type nodeStream struct {
	n           *node
	c           *conn
	id          worker.StreamID
	openedMS    uint64 // the node's uptime when the stream was opened
	outbox      *exchange.Outbox
	idleFrameAt Time // on the local clock
}

func (n *node) uptimeMS() uint64 { return uint64((n.p.local()-n.started)/ms) + 1 }

func (n *node) acceptExchange(c *conn) (endpoint, *rejection) {
	if n.draining || len(n.loops) == 0 {
		return nil, &rejection{&lockv1.Failure{Code: int32(codes.Unavailable), Message: "this node is stopping"}}
	}
	n.lastStream++
	s := &nodeStream{
		n: n, c: c, id: n.lastStream, openedMS: n.uptimeMS(), idleFrameAt: n.p.local() + exchange.IdleFrameInterval,
		outbox: exchange.NewOutbox(func() uint64 { return n.currentMap.Generation }),
	}
	n.streams = append(n.streams, s)
	s.outbox.PutLeaders(n.leaders.Hints())
	s.flush(false)
	return s, nil
}

func (s *nodeStream) connected(*conn) {}

func (s *nodeStream) ended(*conn, *lockv1.Failure) { s.remove() }

func (s *nodeStream) remove() {
	n := s.n
	i := slices.Index(n.streams, s)
	if i < 0 {
		return
	}
	n.streams = slices.Delete(n.streams, i, i+1)
	for _, l := range n.loops {
		l.in.StreamsClosed = append(l.in.StreamsClosed, s.id)
		l.wake()
	}
}

// fail closes the stream with a gRPC status error.
func (s *nodeStream) fail(err error) {
	s.remove()
	s.c.close(s, &lockv1.Failure{Code: int32(status.Code(err)), Message: status.Convert(err).Message()})
}

// flush sends the contents of the outbox.
func (s *nodeStream) flush(force bool) {
	batch := s.outbox.Take(force)
	for f := batch.NextFrame(); f != nil; f = batch.NextFrame() {
		f.NodeTimeMs = s.n.uptimeMS()
		if s.n.w.cfg.Encode {
			f = clone(f)
		}
		if s.c.listener.handler == nil {
			s.c.listener.out.send(f) // the stream is still being accepted
		} else {
			s.c.send(s, f)
		}
	}
	if batch.More {
		s.flush(false)
	}
}

func (n *node) sendIdleFrames() {
	at := n.p.local()
	for _, s := range n.streams {
		if at >= s.idleFrameAt {
			s.idleFrameAt = at + exchange.IdleFrameInterval
			s.flush(true)
		}
	}
}

// received passes a request frame to the workers.
func (s *nodeStream) received(_ *conn, body any) {
	n := s.n
	f := body.(*nodev1.ExchangeRequest)
	if err := exchange.CheckAge(f, s.openedMS, n.uptimeMS()); err != nil {
		n.w.stats.Stale++
		s.fail(err)
		return
	}
	n.w.progress.observeRequests(f)
	if f.Ping != 0 {
		s.outbox.PutPong(f.Ping)
		s.flush(false)
	}
	if len(f.Renew.GetRenewals()) > 0 {
		for _, l := range n.loops {
			l.in.Renewals = append(l.in.Renewals, worker.Renewals{Stream: s.id, Batch: f.Renew})
			l.wake()
		}
	}
	routed := exchange.Route(s.id, f.Requests, len(n.loops))
	s.outbox.ExpectLocates(routed.Locates, len(n.loops))
	for i, l := range n.loops {
		if requests := routed.ByWorker[i]; len(requests) > 0 {
			l.in.Requests = append(l.in.Requests, requests...)
			l.wake()
		}
	}
}

// reply sends replies on their streams.
func (n *node) reply(rs []worker.Reply) {
	for _, s := range slices.Backward(n.streams) { // backwards, because s.fail removes s from n.streams
		for i := range rs {
			if rs[i].Stream != s.id {
				continue
			}
			if err := s.outbox.Put(rs[i : i+1]); err != nil {
				s.fail(err)
			}
		}
		s.flush(false)
	}
}

func (n *node) leadersChanged(changes []worker.LeaderChange) {
	for _, c := range changes {
		// After a crash it could lead that term again, with other entries.
		if c.Leader == n.id && c.Term > n.disk.store.DurableTerm(c.Shard) {
			n.w.violate("election", fmt.Sprintf("node %d leads shard %d in term %d, which it has not synced",
				n.id, c.Shard, c.Term))
		}
	}
	hints := n.leaders.Update(changes)
	if slices.ContainsFunc(changes, func(c worker.LeaderChange) bool { return c.Shard == 0 }) {
		n.updateDriver()
	}
	for _, s := range n.streams {
		s.outbox.PutLeaders(hints)
		s.flush(false)
	}
}
