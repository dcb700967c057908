package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"

	"github.com/mortise-lock/mortise/ops/internal/gctuner"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// floor does only the work that a replicated lock service on gRPC cannot avoid. A fixed leader receives records on
// streams, and acknowledges them once it and one of two followers have synced them. It has no elections, sessions or
// lock table, and so excludes no caller. The leader acknowledges the records of fast locks at once.
var floor = &system{
	name: "floor", start: startFloor, dial: dialFloor,
	version: func(context.Context, options) (string, error) { return "on gRPC " + grpc.Version, nil },
}

const (
	floorLogBytes = 16 << 20
	floorWindow   = 4096 // unacknowledged frames of a stream
)

// appendStream carries frames of records. The server acknowledges each frame, in order.
var appendStream = grpc.StreamDesc{StreamName: "Append", ClientStreams: true, ServerStreams: true}

// fastStream is like appendStream, but the server discards its records.
var fastStream = grpc.StreamDesc{StreamName: "Fast", ClientStreams: true, ServerStreams: true, Handler: serveFast}

func startFloor(_ context.Context, c *cluster, _ options) error {
	addrs, err := loopback.Addrs(members)
	if err != nil {
		return err
	}
	c.endpoints = addrs[:1]
	for _, arg := range []string{strings.Join(addrs, ","), addrs[1], addrs[2]} {
		cmd := exec.Command("/proc/self/exe", "-floor-server", arg)
		cmd.Dir = c.dir
		if err := c.launch(cmd); err != nil {
			return err
		}
	}
	return nil
}

// A batcher collects the records that arrive while its consumer is busy.
type batcher struct {
	ready chan struct{} // has an element once a batch has begun, until drain takes it

	mu      sync.Mutex
	records []byte
	done    chan struct{} // nil without a batch
}

func newBatcher() *batcher { return &batcher{ready: make(chan struct{}, 1)} }

// add returns a channel that the consumer closes once the records are durable.
func (b *batcher) add(records []byte) <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.done == nil {
		b.done = make(chan struct{})
		b.ready <- struct{}{}
	}
	b.records = append(b.records, records...)
	return b.done
}

// drain passes each batch to consume, until that fails or ctx ends.
func (b *batcher) drain(ctx context.Context, consume func(records []byte, done chan<- struct{}) error) error {
	for {
		if err := await(ctx, b.ready, nil); err != nil {
			return err
		}
		b.mu.Lock()
		records, done := b.records, b.done
		b.records, b.done = nil, nil
		b.mu.Unlock()
		if err := consume(records, done); err != nil {
			return err
		}
	}
}

// await waits for either channel.
func await(ctx context.Context, a, b <-chan struct{}) error {
	select {
	case <-a:
	case <-b:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return nil
}

// serveFloor runs a server with its log in the working directory. The leader has two followers, and they have none.
func serveFloor(ctx context.Context, address string, followerAddrs []string) error {
	gctuner.Start()
	file, err := os.CreateTemp(".", "log")
	if err != nil {
		return err
	}
	defer file.Close()
	// Overwriting a file in a circle spares each sync a change of metadata, as Pebble's recycled logs do.
	if _, err := file.Write(make([]byte, floorLogBytes)); err != nil {
		return err
	}
	var followers []*floorClient
	for _, a := range followerAddrs {
		f, err := openFloor(ctx, a)
		if err != nil {
			return err
		}
		followers = append(followers, f)
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	pending, server, desc := newBatcher(), grpc.NewServer(), appendStream
	desc.Handler = func(_ any, s grpc.ServerStream) error { return serveAppends(s, pending) }
	server.RegisterService(&grpc.ServiceDesc{ServiceName: "Floor", Streams: []grpc.StreamDesc{desc, fastStream}}, nil)
	ctx, fail := context.WithCancelCause(ctx)
	go func() { fail(server.Serve(listener)) }()
	defer server.Stop()

	var offset int64
	return pending.drain(ctx, func(records []byte, done chan<- struct{}) error {
		var acks [members - 1]<-chan struct{}
		for i, f := range followers {
			acks[i] = f.add(records)
		}
		if _, err := file.WriteAt(records, offset); err != nil {
			return err
		}
		offset = (offset + int64(len(records))) % floorLogBytes
		err := unix.Fdatasync(int(file.Fd()))
		if err == nil && len(followers) > 0 {
			err = await(ctx, acks[0], acks[1])
		}
		if err == nil {
			close(done)
		}
		return err
	})
}

func serveAppends(s grpc.ServerStream, pending *batcher) error {
	unacked := make(chan (<-chan struct{}), floorWindow)
	go func() {
		defer close(unacked)
		var frame wrapperspb.BytesValue
		for s.RecvMsg(&frame) == nil {
			unacked <- pending.add(frame.Value)
		}
	}()
	for done := range unacked {
		<-done
		_ = s.SendMsg(&emptypb.Empty{}) // a failure also ends the receiver
	}
	return nil
}

func serveFast(_ any, s grpc.ServerStream) error {
	var frame wrapperspb.BytesValue
	for s.RecvMsg(&frame) == nil {
		_ = s.SendMsg(&emptypb.Empty{}) // a failure also ends the loop
	}
	return nil
}

// floorClient appends records to one server. The leader uses it for its followers too.
type floorClient struct {
	*batcher
	conn *grpc.ClientConn
	fast func() (*batcher, error) // opens its stream on first use
}

var _ loadgen.FastClient = (*floorClient)(nil)

func dialFloor(ctx context.Context, cfg loadgen.Config, _ int) (loadgen.Client, error) {
	return openFloor(ctx, cfg.Endpoints[0])
}

// openFloor waits until the server listens. The client does not reconnect: after a failure, its calls time out.
func openFloor(ctx context.Context, address string) (*floorClient, error) {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	appends, err := openFloorStream(ctx, conn, &appendStream)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("connecting to %s: %w", address, err)
	}
	fast := sync.OnceValues(func() (*batcher, error) { return openFloorStream(ctx, conn, &fastStream) })
	return &floorClient{appends, conn, fast}, nil
}

// openFloorStream returns a batcher whose batches are the frames of a new stream.
func openFloorStream(ctx context.Context, conn *grpc.ClientConn, desc *grpc.StreamDesc) (*batcher, error) {
	s, err := conn.NewStream(ctx, desc, "/Floor/"+desc.StreamName, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	b, unacked := newBatcher(), make(chan chan<- struct{}, floorWindow)
	go func() {
		_ = b.drain(s.Context(), func(records []byte, done chan<- struct{}) error {
			unacked <- done
			return s.SendMsg(wrapperspb.Bytes(records))
		})
	}()
	go func() {
		for s.RecvMsg(&emptypb.Empty{}) == nil {
			close(<-unacked)
		}
	}()
	return b, nil
}

func (c *floorClient) Lock(ctx context.Context, name string) (loadgen.Grant, error) {
	return floorLock(ctx, c.batcher, name)
}

func (c *floorClient) LockFast(ctx context.Context, name string) (loadgen.Grant, error) {
	b, err := c.fast()
	if err != nil {
		return nil, err
	}
	return floorLock(ctx, b, name)
}

func floorLock(ctx context.Context, b *batcher, name string) (loadgen.Grant, error) {
	commit := func(ctx context.Context) error { return await(ctx, b.add([]byte(name)), nil) }
	if err := commit(ctx); err != nil {
		return nil, err
	}
	return releaseFunc(commit), nil
}

func (c *floorClient) Close(context.Context) error { return c.conn.Close() }
