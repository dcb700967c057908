package rpc

import (
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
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

// A key that overruns its entry could overlap many others, and so take memory quadratic in the size of the frame.
var overrunningKey = []byte{0x0a, 12, 0x22, 10, 0x1a, 2, 0x0a, 6, 0x0a, 4, 'a', 'b', 'c', 'd'}

// FuzzClientFrame requires that the choice of the decoder changes no result.
func FuzzClientFrame(f *testing.F) {
	for _, request := range []proto.Message{
		&lockv1.AcquireRequest{Name: "name", WaitMs: new(uint64(1)), Options: &lockv1.HoldOptions{Value: "v"}},
		&lockv1.KeepAliveRequest{Tags: map[string]uint64{"tag": 1}, Holds: []*lockv1.HoldRef{{Name: "a", Token: 1}}},
		&lockv1.CloseSessionRequest{Tags: []string{"tag"}},
	} {
		call := lockv1.NewCall(request)
		b, _ := proto.Marshal(&lockv1.StreamRequest{Calls: []*lockv1.Call{call, call}})
		f.Add(b)
		for i := range b { // invalid UTF-8 in each string, and a wrong type or length of each field
			for _, change := range []byte{0x80, 2, 1} {
				changed := slices.Clone(b)
				changed[i] ^= change
				f.Add(changed)
			}
		}
	}
	f.Add(overrunningKey)
	f.Add([]byte{0x0a, 11, 0x22, 9, 0x1a, 7, 0x0a, 1, 't', 0x10, 1, 0x10, 2}) // an entry with two values
	// The generated decoder truncates the number of this field.
	f.Add(append(protowire.AppendVarint(nil, 1<<35|0x0a), 0))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, want := new(lockv1.StreamRequest), new(lockv1.StreamRequest)
		err, wantErr := decodeFromClient(b, got), proto.Unmarshal(b, want)
		discardUnknown(want.ProtoReflect())
		if len(b) <= freeMessages && (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got, want) {
			t.Errorf("decoded %v, %v; the library decodes %v, %v", got, err, want, wantErr)
		}
	})
}
