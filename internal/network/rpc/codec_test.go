package rpc

import (
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

func decodeFromClient(b []byte, m proto.Message) error {
	return boundedCodec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b)}, m)
}

func TestOnlyUnknownOptionsAreKept(t *testing.T) {
	unknown := []byte{0xf8, 0x07, 1}
	for level := range 4 {
		acquire := &lockv1.AcquireRequest{Name: "x", Options: &lockv1.HoldOptions{Value: "v"}}
		acquire.Options.ProtoReflect().SetUnknown(unknown)
		call := lockv1.NewCall(acquire)
		request := &lockv1.StreamRequest{Calls: []*lockv1.Call{call}}
		want := proto.Clone(request)
		[]proto.Message{acquire.Options, acquire, call, request}[level].ProtoReflect().SetUnknown(unknown)
		b, _ := proto.Marshal(request)
		got := new(lockv1.StreamRequest)
		if err := decodeFromClient(b, got); err != nil || !proto.Equal(got, want) {
			t.Errorf("level %d: decoded %v, %v; want %v", level, got, err, want)
		}
	}
}

func TestClientCannotSendInvalidUTF8(t *testing.T) {
	request := &lockv1.StreamRequest{Calls: []*lockv1.Call{lockv1.NewCall(&lockv1.AcquireRequest{Name: "name"})}}
	b, _ := proto.Marshal(request)
	b[len(b)-1] = 0xff
	if err := decodeFromClient(b, request); err == nil {
		t.Errorf("decoded %v", request)
	}
}

// The sizes cover buffers below, within and above the pooled range.
func TestFramesAgreeWithTheLibrary(t *testing.T) {
	for _, size := range []int{0, 10, 5000, 64 << 10} {
		op := nodev1.NewAcquireOp()
		op.Acquire.Name = strings.Repeat("n", size)
		sent := &nodev1.ExchangeRequest{Requests: []*nodev1.Request{{Id: 1, Op: op}}}
		data, err := codec.Codec{}.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		byLibrary, byCodec := new(nodev1.ExchangeRequest), proto.Clone(sent)
		if err := proto.Unmarshal(data.Materialize(), byLibrary); err != nil || !proto.Equal(byLibrary, sent) {
			t.Errorf("size %d: the library decoded another message: %v", size, err)
		}
		err = codec.Codec{}.Unmarshal(data, byCodec)
		clear(data[0].ReadOnlyData()) // gRPC reuses the buffer
		if err != nil || !proto.Equal(byCodec, sent) {
			t.Errorf("size %d: the codec decoded another message: %v", size, err)
		}
	}
}
