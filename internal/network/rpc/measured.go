package rpc

import (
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

func (c boundedCodec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*Measured)
	if !ok {
		return c.Codec.Marshal(v)
	}
	buffer, err := c.Codec.Marshal(m.Message)
	m.Report(buffer.Len())
	return buffer, err
}
