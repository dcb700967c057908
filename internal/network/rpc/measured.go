package rpc

import (
	"bytes"

	"github.com/mortise-lock/mortise/proto/wire"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Measured is a message whose encoded length is reported. An interceptor of a server from NewGatewayServer may send or
// receive a *Measured in place of the message, which saves computing the length again.
type Measured struct {
	Message proto.Message
	// Report is called with the length in bytes, before the message is queued or decoded.
	Report func(bytes int)
	// Reserve, if set, is called with an estimate of a large request's memory before it is decoded. False rejects it.
	Reserve func(bytes int) bool
}

// maxPooledBytes is the largest size class of gRPC's buffer pool below 1 MiB, which it would use for a longer message.
const maxPooledBytes = 32 << 10

func (c boundedCodec) Marshal(v any) (data mem.BufferSlice, err error) {
	m, ok := v.(*Measured)
	if !ok {
		return c.Codec.Marshal(v)
	}
	err = wire.Encode(m.Message, func(b []byte) {
		m.Report(len(b))
		if len(b) > maxPooledBytes {
			data = mem.BufferSlice{mem.SliceBuffer(bytes.Clone(b))}
		} else {
			data = wire.CopyToBuffer(b)
		}
	})
	return data, err
}
