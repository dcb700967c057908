package nodev1_test

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/wire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

var frameTypes = []wire.Message{
	&lockv1.StreamRequest{}, &lockv1.StreamResponse{}, &nodev1.ExchangeRequest{}, &nodev1.ExchangeResponse{},
}

func empty(m wire.Message) wire.Message { return m.ProtoReflect().New().Interface().(wire.Message) }

func encode(m wire.Message) (b []byte, err error) {
	err = wire.Encode(m, func(encoded []byte) { b = bytes.Clone(encoded) })
	return b, err
}

// fill sets about half of the fields of m and of the messages in it, except in those that have no field list.
func fill(m protoreflect.Message, rng *rand.Rand) {
	if _, ok := m.Interface().(wire.Message); !ok {
		return
	}
	fields := m.Descriptor().Fields()
	for _, i := range rng.Perm(fields.Len()) {
		f, n := fields.Get(i), rng.Uint64()>>rng.IntN(65)
		text := strings.Repeat("é", []int{0, 5, 60, 64, 9000}[rng.IntN(5)]) // lengths of one to three bytes
		switch {
		case rng.IntN(2) == 0:
		case f.IsList() && f.Kind() == protoreflect.StringKind:
			for range rng.IntN(4) {
				m.Mutable(f).List().Append(protoreflect.ValueOfString(text))
			}
		case f.IsList():
			for range rng.IntN(4) {
				fill(m.Mutable(f).List().AppendMutable().Message(), rng)
			}
		case f.Message() != nil:
			fill(m.Mutable(f).Message(), rng)
		default:
			m.Set(f, protoreflect.ValueOf(map[protoreflect.Kind]any{
				protoreflect.Uint64Kind: n, protoreflect.Uint32Kind: uint32(n), protoreflect.BoolKind: true,
				protoreflect.EnumKind: protoreflect.EnumNumber(n), protoreflect.StringKind: text,
				protoreflect.BytesKind: []byte(text), protoreflect.Int64Kind: int64(n),
			}[f.Kind()]))
		}
	}
}

// checkDecode compares the decoding of b with the library's.
func checkDecode(t *testing.T, typ wire.Message, b []byte) {
	t.Helper()
	got, want := empty(typ), empty(typ)
	wantErr := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(b, want)
	input := bytes.Clone(b)
	err := wire.Decode(input, got)
	clear(input)
	if frame, ok := got.(*lockv1.StreamRequest); ok {
		for _, c := range frame.Calls {
			if o := c.GetAcquire().GetOptions(); o != nil {
				o.ProtoReflect().SetUnknown(nil) // see TestUnknownOptionsAreKept
			}
		}
	}
	if (err == nil) != (wantErr == nil) || err == nil && !proto.Equal(got, want) {
		t.Fatalf("%T %x: decoded %v, %v; want %v, %v", typ, b, got, err, want, wantErr)
	}
}

func TestFieldLists(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		for _, typ := range frameTypes {
			m := empty(typ)
			fill(m.ProtoReflect(), rng)
			want, _ := proto.Marshal(m)
			if got, err := encode(m); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%T: a field is missing from a CodeFields method, or out of order: %v: %v", m, err, m)
			}
			checkDecode(t, typ, want)
			if len(want) > 0 && len(want) < 1000 {
				checkDecode(t, typ, append(want, want...)) // repeats every field
				checkDecode(t, typ, want[:rng.IntN(len(want))])
				want[rng.IntN(len(want))] = byte(rng.Uint32())
				checkDecode(t, typ, want)
			}
		}
	}
}

// An unknown field in any enclosing message passes that message to the library, which must keep unknown options too.
func TestUnknownOptionsAreKept(t *testing.T) {
	unknown := []byte{0xf8, 0x07, 1}
	for level := range 4 {
		acquire := &lockv1.AcquireRequest{Name: "x", Options: &lockv1.HoldOptions{Value: "v"}}
		acquire.Options.ProtoReflect().SetUnknown(unknown)
		call := &lockv1.Call{Request: &lockv1.Call_Acquire{Acquire: acquire}}
		frame := &lockv1.StreamRequest{Calls: []*lockv1.Call{call}}
		want := proto.Clone(frame)
		[]proto.Message{acquire.Options, acquire, call, frame}[level].ProtoReflect().SetUnknown(unknown)
		b, _ := proto.Marshal(frame)
		got := new(lockv1.StreamRequest)
		if err := wire.Decode(b, got); err != nil || !proto.Equal(got, want) {
			t.Errorf("level %d: decoded %v, %v; want %v", level, got, err, want)
		}
	}
}

func TestEncodeUnusualMessages(t *testing.T) {
	for _, c := range []*lockv1.Call{
		nil, {}, {Request: &lockv1.Call_Acquire{}},
		{Request: &lockv1.Call_Acquire{Acquire: &lockv1.AcquireRequest{Name: "\xff"}}},
		{Request: &lockv1.Call_Cancel{Cancel: &lockv1.CancelRequest{Name: "\xff"}}},
	} {
		m := &lockv1.StreamRequest{Calls: []*lockv1.Call{c, {}}}
		want, wantErr := proto.Marshal(m)
		if got, err := encode(m); (err == nil) != (wantErr == nil) || err == nil && !bytes.Equal(got, want) {
			t.Errorf("%v: encoded %x, %v; want %x, %v", c, got, err, want, wantErr)
		}
	}
}

// typicalFrames returns a frame of each type with n acquires or grants.
func typicalFrames(n int) []wire.Message {
	var (
		name    = strings.Repeat("n", 60)
		header  = &nodev1.SessionHeader{SessionId: make([]byte, 16), Client: "worker-7", TtlMs: 10_000}
		granted = &nodev1.Granted{Token: 1 << 40, LeaseMs: 9000, Shard: 3, Registration: 7, Epoch: 1}
		a, b    = &lockv1.StreamRequest{}, &lockv1.StreamResponse{}
		c, d    = &nodev1.ExchangeRequest{EchoMs: 5000}, &nodev1.ExchangeResponse{NodeTimeMs: 5000}
	)
	for range n {
		a.Calls = append(a.Calls, &lockv1.Call{Id: 1000, Request: &lockv1.Call_Acquire{
			Acquire: &lockv1.AcquireRequest{Seq: 1000, Name: name, Mode: 1, Poll: true, WaitMs: proto.Uint64(3333)}}})
		b.Replies = append(b.Replies, &lockv1.Reply{Id: 1000, Result: &lockv1.Reply_Acquire{
			Acquire: &lockv1.AcquireResponse{Granted: true, Token: 1 << 40, LeaseForMs: 9000, Tag: "AwcB"}}})
		c.Requests = append(c.Requests, &nodev1.Request{Id: 1000, Shard: 3, Op: &nodev1.Request_Acquire{
			Acquire: &nodev1.Acquire{Header: header, Id: &nodev1.AcquireId{Seq: 1000},
				Name: name, Mode: 1, Permits: 1, WaitMs: 10_000}}})
		d.Responses = append(d.Responses, &nodev1.Response{Id: 1000, Result: &nodev1.Response_Acquire{
			Acquire: &nodev1.AcquireResult{State: &nodev1.AcquireResult_Granted{Granted: granted}}}})
	}
	return []wire.Message{a, b, c, d}
}

func TestDecodeAllocations(t *testing.T) {
	const n, perFrame = 100, 3
	for i, perOp := range []int{4, 3, 5, 3} {
		m := typicalFrames(n)[i]
		b, _ := encode(m)
		if got := testing.AllocsPerRun(10, func() { wire.Decode(b, m) }); int(got) > n*perOp+perFrame {
			t.Errorf("%T: %v allocations for %d operations; want %d each", m, got, n, perOp)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, m := range typicalFrames(2) {
		b, _ := encode(m)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, typ := range frameTypes {
			checkDecode(t, typ, b)
		}
	})
}

// pairFrames returns the frames of n pairs, each an acquire and its release, between client, gateway and leader.
func pairFrames(tier lockv1.Tier, n int) []wire.Message {
	name, acquires := strings.Repeat("n", 60), typicalFrames(n)
	const token = 1 << 40
	var (
		a, b = &lockv1.StreamRequest{}, &lockv1.StreamResponse{}
		c, d = &nodev1.ExchangeRequest{EchoMs: 5000}, &nodev1.ExchangeResponse{NodeTimeMs: 5000}
	)
	for i := range n {
		call := lockv1.NewCall(&lockv1.ReleaseRequest{Name: name, Token: token, Seq: 1000, Tier: tier})
		reply := lockv1.NewReply(&lockv1.ReleaseResponse{})
		call.Id, reply.Id = 1000, 1000
		a.Calls, b.Replies = append(a.Calls, call), append(b.Replies, reply)

		request, response := &nodev1.Request{Id: 1000, Shard: 3}, &nodev1.Response{Id: 1000}
		c.Requests, d.Responses = append(c.Requests, request), append(d.Responses, response)
		first := acquires[2].(*nodev1.ExchangeRequest).Requests[i]
		if tier != lockv1.Tier_TIER_FAST {
			request.Op = &nodev1.Request_Release{Release: &nodev1.Release{
				Header: first.GetAcquire().Header, Id: first.GetAcquire().Id, Name: name, Token: token}}
			response.Result = &nodev1.Response_Done{Done: &nodev1.Done{}}
			continue
		}
		*acquires[0].(*lockv1.StreamRequest).Calls[i].GetAcquire() = lockv1.AcquireRequest{
			Name: name, Tier: tier, TtlMs: new(uint64(8000)), Token: new(uint64(token))}
		first.Op = &nodev1.Request_Fast{Fast: &nodev1.Fast{
			Verb: uint32(fast.Acquire), Name: name, Token: token, TtlMs: 8000, Client: "worker-7"}}
		request.Op = &nodev1.Request_Fast{Fast: &nodev1.Fast{Verb: uint32(fast.Release), Name: name, Token: token}}
		response.Result = &nodev1.Response_Fast{Fast: &nodev1.FastResult{Ok: true}}
		acquires[3].(*nodev1.ExchangeResponse).Responses[i].Result = response.Result
	}
	return append(acquires, a, b, c, d)
}

// BenchmarkFrames encodes and decodes the frames of 16 pairs, with package wire and with the protobuf library.
func BenchmarkFrames(b *testing.B) {
	for _, tier := range []lockv1.Tier{lockv1.Tier_TIER_UNSPECIFIED, lockv1.Tier_TIER_FAST} {
		name, frames := "strict", pairFrames(tier, 16)
		if tier == lockv1.Tier_TIER_FAST {
			name = "fast"
		}
		b.Run(name+"/wire", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				for _, m := range frames {
					wire.Encode(m, func(encoded []byte) { wire.Decode(encoded, empty(m)) })
				}
			}
		})
		b.Run(name+"/library", func(b *testing.B) {
			b.ReportAllocs()
			var encoded []byte // reused, like the buffer of Encode
			for b.Loop() {
				for _, m := range frames {
					encoded, _ = proto.MarshalOptions{}.MarshalAppend(encoded[:0], m)
					proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(encoded, empty(m))
				}
			}
		})
	}
}
