package rpc

import (
	"github.com/mortise-lock/mortise/proto/internal/wire"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Watched is a response whose delivery is reported. An interceptor of a server from NewGatewayServer may send it in
// place of the message. gRPC has no such notification, and queues a response until the client's flow control admits it.
type Watched struct {
	Message proto.Message
	// Queued is called with the encoded size in bytes. The function that it returns is called at most once, when gRPC
	// has written or discarded the response. It is not called if the connection closes first, or, rarely, if the call
	// is cancelled during the send.
	Queued func(size int) (done func())
}

// minPooledBytes exceeds the capacity up to which gRPC does not return a buffer to its pool.
const minPooledBytes = 2 << 10

func (c boundedCodec) Marshal(v any) (mem.BufferSlice, error) {
	w, ok := v.(Watched)
	if !ok {
		return c.frameCodec.Marshal(v)
	}
	var data mem.BufferSlice
	err := wire.Encode(w.Message, func(b []byte) {
		pool := mem.DefaultBufferPool()
		buf := pool.Get(max(len(b), minPooledBytes))
		*buf = append((*buf)[:0], b...)
		data = mem.BufferSlice{mem.NewBuffer(buf, notifyingPool{pool, w.Queued(len(b))})}
	})
	return data, err
}

// notifyingPool calls done when gRPC releases its one buffer.
type notifyingPool struct {
	mem.BufferPool
	done func()
}

func (p notifyingPool) Put(buf *[]byte) {
	p.BufferPool.Put(buf)
	p.done()
}
