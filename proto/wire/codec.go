package wire

import (
	"bytes"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// Codec is gRPC's protobuf codec, except that it uses Encode and Decode for a Message.
type Codec struct{ encoding.CodecV2 }

// NewCodec returns the codec of all connections that carry frames.
func NewCodec() Codec { return Codec{encoding.GetCodecV2(grpcproto.Name)} }

// Name is empty so that clients send the default content type.
func (Codec) Name() string { return "" }

// Marshal implements encoding.CodecV2.
func (c Codec) Marshal(v any) (data mem.BufferSlice, err error) {
	m, ok := v.(Message)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	err = Encode(m, func(b []byte) { data = CopyToBuffer(b) })
	return data, err
}

// CopyToBuffer copies b, into a buffer of gRPC's pool if it is large enough.
func CopyToBuffer(b []byte) mem.BufferSlice {
	if mem.IsBelowBufferPoolingThreshold(len(b)) {
		list, buffer := Pair[[1]mem.Buffer, mem.SliceBuffer]()
		list[0], *buffer = buffer, bytes.Clone(b)
		return list[:]
	}
	return mem.BufferSlice{mem.Copy(b, mem.DefaultBufferPool())}
}

// Unmarshal implements encoding.CodecV2.
func (c Codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(Message)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	return Decode(buf.ReadOnlyData(), m)
}
