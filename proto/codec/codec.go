// Package codec is the gRPC codec that the Go SDK and the servers share. It has the wire format of gRPC's protobuf
// codec, but avoids reflection for the messages for which vtprotobuf has generated code.
package codec

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Generated is a message for which vtprotobuf has generated code.
type Generated interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
	Reset()
}

// Codec accepts invalid UTF-8, so a server must not decode a client's request with Codec alone.
type Codec struct{}

var reflective = encoding.GetCodecV2(grpcproto.Name)

// Name is empty so that clients send the default content type.
func (Codec) Name() string { return "" }

// Marshal implements encoding.CodecV2.
func (Codec) Marshal(v any) (mem.BufferSlice, error) {
	f, ok := v.(Generated)
	if !ok {
		return reflective.Marshal(v)
	}
	buffer, b := newBuffer(f.SizeVT())
	_, err := f.MarshalToSizedBufferVT(b)
	return buffer, err
}

// Unmarshal implements encoding.CodecV2.
func (Codec) Unmarshal(data mem.BufferSlice, v any) error {
	f, ok := v.(Generated)
	if !ok {
		return reflective.Unmarshal(data, v)
	}
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	f.Reset()
	return f.UnmarshalVT(buf.ReadOnlyData())
}

// Size is like proto.Size.
func Size(m proto.Message) int {
	if f, ok := m.(Generated); ok {
		return f.SizeVT()
	}
	return proto.Size(m)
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
