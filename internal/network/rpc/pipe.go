package rpc

import (
	"cmp"
	"context"
	"io"

	"github.com/mortise-lock/mortise/proto/codec"
)

// Stream is one end of a bidirectional call, over gRPC or a Pipe. Send and Recv may each be called by one goroutine at
// a time.
type Stream[In, Out any] interface {
	Context() context.Context
	Recv() (*In, error)
	Send(*Out) error
}

// Pipe runs the handler of a bidirectional call in a new goroutine of this process, and returns the client's end. *Req
// and *Resp must be protobuf messages. Send blocks until the other end has received the message.
//
// The call ends when ctx does or the handler returns. Send and Recv then fail at both ends with the cause of ctx, the
// handler's error, or io.EOF if that is nil.
func Pipe[Req, Resp any](ctx context.Context, handler func(Stream[Req, Resp]) error) Stream[Resp, Req] {
	ctx, cancel := context.WithCancelCause(ctx)
	requests, responses := make(chan *Req), make(chan *Resp)
	go func() { cancel(cmp.Or(handler(pipeEnd[Req, Resp]{ctx, requests, responses}), io.EOF)) }()
	return pipeEnd[Resp, Req]{ctx, responses, requests}
}

type pipeEnd[In, Out any] struct {
	ctx context.Context
	in  <-chan *In
	out chan<- *Out
}

func (p pipeEnd[In, Out]) Context() context.Context { return p.ctx }

func (p pipeEnd[In, Out]) Recv() (*In, error) {
	select {
	case m := <-p.in:
		return m, nil
	case <-p.ctx.Done():
		return nil, context.Cause(p.ctx)
	}
}

// Send passes a copy, because a sender may retain parts of a message and a receiver may modify them.
func (p pipeEnd[In, Out]) Send(m *Out) error {
	received := new(Out)
	c := codec.Codec{}
	data, err := c.Marshal(m)
	defer data.Free()
	if err == nil {
		err = c.Unmarshal(data, received)
	}
	if err = cmp.Or(err, context.Cause(p.ctx)); err != nil {
		return err
	}
	select {
	case p.out <- received:
		return nil
	case <-p.ctx.Done():
		return context.Cause(p.ctx)
	}
}
