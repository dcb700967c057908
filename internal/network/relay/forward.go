package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"
)

// methodPrefix starts the method name of a relayed call. The target's node ID and the original name follow.
const methodPrefix = "/mortise.relay."

func relayedMethod(node uint64, method string) string { return fmt.Sprint(methodPrefix, node, method) }

// IsRelayed reports whether a node only forwards a call with the given full method name.
func IsRelayed(method string) bool { return strings.HasPrefix(method, methodPrefix) }

// ServerOption makes a node's internal listener relay calls to the nodes of the pool. The listener must admit only the
// servers of the cluster, since the target sees the relay's certificate.
func (p *Pool) ServerOption() grpc.ServerOption { return grpc.UnknownServiceHandler(p.forward) }

// forward relays one call of any kind, with its deadline, request metadata and status. It has no queue of its own, so
// flow control works from end to end.
func (p *Pool) forward(_ any, in grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(in)
	cc, method, err := p.target(name)
	if err != nil {
		return err
	}
	if method != nodev1.ProbeService_Probe_FullMethodName {
		p.forwarded.Add(1)
	}
	md, _ := metadata.FromIncomingContext(in.Context())
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(in.Context(), md))
	defer cancel()
	out, err := cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	go func() {
		// An error in either stream also ends the other direction, which returns it.
		if copyMessages(out.SendMsg, in.RecvMsg) == nil {
			_ = out.CloseSend()
		}
	}()
	return copyMessages(in.SendMsg, out.RecvMsg)
}

// target returns the direct connection and the method for a relayed call. A call is never relayed twice.
func (p *Pool) target(name string) (*grpc.ClientConn, string, error) {
	rest, relayed := strings.CutPrefix(name, methodPrefix)
	node, method, _ := strings.Cut(rest, "/")
	method = "/" + method
	id, err := strconv.ParseUint(node, 10, 64)
	if !relayed || err != nil || IsRelayed(method) {
		return nil, "", status.Errorf(codes.Unimplemented, "unknown method %s", name)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	to := p.byID[id]
	if to == nil {
		return nil, "", status.Errorf(codes.Unavailable, "node %d is not in the relay's placement map", id)
	}
	cc, err := p.dial(connKey{address: to.Address})
	return cc, method, err
}

// copyMessages passes messages on until recv reports their end. They are not parsed: Empty keeps all fields as unknown.
func copyMessages(send, recv func(any) error) error {
	for {
		m := new(emptypb.Empty)
		if err := recv(m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := send(m); err != nil {
			return err
		}
	}
}
