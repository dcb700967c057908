package rpc

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// A frame is a message between a gateway and a node, for which vtprotobuf has generated a codec.
type frame interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
	Reset()
}

// codec is gRPC's protobuf codec, except that it encodes and decodes a frame without reflection.
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(grpcproto.Name)} }

// Name is empty so that clients send the default content type.
func (codec) Name() string { return "" }

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	f, ok := v.(frame)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	buffer, b := newBuffer(f.SizeVT())
	_, err := f.MarshalToSizedBufferVT(b)
	return buffer, err
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(frame)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	f.Reset()
	return f.UnmarshalVT(buf.ReadOnlyData())
}

// maxPooledBytes is the largest size class of gRPC's buffer pool below 1 MiB, which it would use for a longer message.
const maxPooledBytes = 32 << 10

// newBuffer returns a buffer for an encoding, and the buffer's bytes.
func newBuffer(size int) (mem.BufferSlice, []byte) {
	if mem.IsBelowBufferPoolingThreshold(size) || size > maxPooledBytes {
		x := new(struct { // saves an allocation (TestClientCost)
			list  [1]mem.Buffer
			bytes mem.SliceBuffer
		})
		x.list[0], x.bytes = &x.bytes, make([]byte, size)
		return x.list[:], x.bytes
	}
	b := mem.DefaultBufferPool().Get(size)
	return mem.BufferSlice{mem.NewBuffer(b, mem.DefaultBufferPool())}, *b
}
