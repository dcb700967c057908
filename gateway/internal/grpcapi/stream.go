package grpcapi

import (
	"errors"
	"fmt"
	"io"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// serveStream serves LockService.Stream. The handler's goroutine writes, and another reads. If a blocked Send has to be
// aborted, gRPC reports CANCELLED instead of the cause.
func serveStream(service api.Service, rpc grpc.ServerStream) error {
	ctx := rpc.Context()
	stream, err := service.Open(ctx, api.GRPCCaller(ctx), func() { connlimit.Abort(ctx) })
	if err != nil {
		return err
	}
	go func() {
		if err := read(rpc, stream); errors.Is(err, io.EOF) {
			stream.CloseSend()
		} else {
			stream.Close(err)
		}
	}()
	err = stream.Serve(func(f api.Frame) error { return rpc.SendMsg(encode(f)) })
	if _, ok := status.FromError(err); !ok {
		return status.FromContextError(err).Err()
	}
	return err
}

// read passes the client's frames to the stream, until it fails.
func read(rpc grpc.ServerStream, stream api.Stream) error {
	for {
		var frame lockv1.StreamRequest
		if err := rpc.RecvMsg(&frame); err != nil {
			return err
		}
		if len(frame.Calls) > core.MaxFrameCalls {
			return frameTooLarge(len(frame.Calls))
		}
		if frame.Authorization != "" {
			stream.Present(frame.Authorization)
		}
		calls := make([]api.Call, len(frame.Calls))
		for i, c := range frame.Calls {
			calls[i] = api.Call{ID: c.Id, Abort: c.Abort, FailFast: c.FailFast, Request: c.Message()}
		}
		stream.Receive(calls)
	}
}

func frameTooLarge(calls int) error {
	rule := fmt.Sprintf("must be at most %d in a frame", core.MaxFrameCalls)
	return (&lockv1.Failure{
		Code:    int32(codes.InvalidArgument),
		Message: fmt.Sprintf("a frame must have at most %d calls (has %d)", core.MaxFrameCalls, calls),
		Detail:  &lockv1.ErrorDetail{Reason: reason.FrameTooLarge, Field: "calls", Rule: rule},
	}).Err()
}

func encode(f api.Frame) *lockv1.StreamResponse {
	frame := &lockv1.StreamResponse{
		Replies: make([]*lockv1.Reply, len(f.Replies)), Renew: f.Renew, WantCredential: f.WantCredential,
		Window: f.Window,
	}
	for i, r := range f.Replies {
		result := r.Response
		if r.Failure != nil {
			result = r.Failure
		}
		reply := lockv1.NewReply(result)
		reply.Id, reply.More, frame.Replies[i] = r.Call.ID, r.More, reply
	}
	return frame
}
