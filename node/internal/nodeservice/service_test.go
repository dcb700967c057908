package nodeservice

import (
	"context"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/worker"
)

// pingStream is a gateway that sends one ping, and disconnects after the first frame that has a response.
type pingStream struct {
	nodev1.NodeService_ExchangeServer
	pings int
	sent  []*nodev1.ExchangeResponse
}

func (p *pingStream) Context() context.Context { return context.Background() }

func (p *pingStream) Recv() (*nodev1.ExchangeRequest, error) {
	p.pings++
	if p.pings > 1 {
		return nil, context.Canceled
	}
	return &nodev1.ExchangeRequest{Ping: 9}, nil
}

func (p *pingStream) Send(f *nodev1.ExchangeResponse) error {
	p.sent = append(p.sent, f)
	if len(f.Responses) > 0 {
		return context.Canceled
	}
	return nil
}

func TestPongPrecedesQueuedReplies(t *testing.T) {
	s := &stream{wake: make(chan struct{}, 1), outbox: exchange.NewOutbox(nil)}
	_ = s.outbox.Put([]worker.Reply{{Response: &nodev1.Response{Id: 7}}})
	ns, g := &Service{proc: process.New(process.Config{}, nil)}, &pingStream{}
	_ = ns.readLoop(g, s, &member.Member{Workers: &workerpool.Pool{}}, ns.proc.UptimeMS())
	_ = ns.writeLoop(t.Context(), g, s)
	if len(g.sent) != 2 || g.sent[0].Pong != 9 || len(g.sent[0].Responses) != 0 || g.sent[1].Pong != 0 {
		t.Errorf("got frames %v, want the pong, then the response", g.sent)
	}
}
