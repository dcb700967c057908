package rpc

import (
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A request may contain freeMessages nested messages, plus one for every bytesPerMessage bytes of its encoding.
const (
	freeMessages    = 8192
	bytesPerMessage = 8
)

// decodedMessageBytes is the typical memory of a nested message.
const decodedMessageBytes = 96

// boundedCodec rejects a request that would take far more memory decoded than encoded. An empty nested message has two
// bytes on the wire and about a hundred in memory, and gRPC decodes a request before any interceptor can reject it.
type boundedCodec struct{ codec.Codec }

func (boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	measured, ok := v.(*Measured)
	if ok {
		measured.Report(data.Len())
		v = measured.Message
	}
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("%T is not a protobuf message", v)
	}
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	limit := freeMessages + buf.Len()/bytesPerMessage
	scan := scanner{limit: limit}
	scan.message(buf.ReadOnlyData(), m.ProtoReflect().Descriptor())
	if scan.nested > limit {
		return fmt.Errorf("a request of %d bytes must have at most %d nested messages", buf.Len(), limit)
	}
	if buf.Len() > 2*freeMessages && measured != nil && measured.Reserve != nil &&
		!measured.Reserve(buf.Len()+scan.nested*decodedMessageBytes) {
		return errors.New("the server has no memory for the request")
	}
	if g, ok := m.(codec.Generated); ok && !scan.irregular {
		g.Reset()
		return g.UnmarshalVT(buf.ReadOnlyData())
	}
	err := proto.Unmarshal(buf.ReadOnlyData(), m)
	switch m.(type) {
	case *lockv1.StreamRequest, *lockv1.AcquireRequest, *lockv1.ReleaseRequest:
		// The inbox does not charge for unknown fields. Those among the options of an acquire remain, because the
		// gateway must reject an option that it cannot honour.
		discardUnknown(m.ProtoReflect())
	}
	return err
}

// discardUnknown clears the unknown fields of m and of the messages in it, except in HoldOptions. The values of maps
// must not be messages.
func discardUnknown(m protoreflect.Message) {
	if _, ok := m.Interface().(*lockv1.HoldOptions); ok {
		return
	}
	m.SetUnknown(nil)
	for f, v := range m.Range {
		switch {
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				discardUnknown(v.List().Get(i).Message())
			}
		default:
			discardUnknown(v.Message())
		}
	}
}

// A scanner examines the encoding of a request before it is decoded.
type scanner struct {
	nested, limit int // the scan stops once the nested messages exceed the limit
	// irregular is set unless all fields are known, well formed, and strings of UTF-8, messages or single varints. The
	// generated decoder is lenient with other input: it accepts invalid UTF-8 and keys that overrun a map's entry, and
	// combines the repeated values of an entry.
	irregular bool
}

// message scans b up to any malformed field, at which the library's decoder stops too.
func (s *scanner) message(b []byte, desc protoreflect.MessageDescriptor) {
	fields := desc.Fields()
	for previous := protowire.Number(0); len(b) > 0 && s.nested <= s.limit; {
		number, typ, n := protowire.ConsumeTag(b)
		if n >= 0 {
			b = b[n:]
			n = protowire.ConsumeFieldValue(number, typ, b)
		}
		if n < 0 {
			s.irregular = true
			return
		}
		var kind protoreflect.Kind
		field := fields.ByNumber(number)
		if field != nil {
			kind = field.Kind()
		}
		switch {
		case typ == protowire.VarintType && slices.Contains(varintKinds, kind):
		case typ == protowire.BytesType && kind == protoreflect.StringKind:
			text, _ := protowire.ConsumeBytes(b)
			s.irregular = s.irregular || !utf8.Valid(text)
		case typ == protowire.BytesType && kind == protoreflect.MessageKind:
			content, _ := protowire.ConsumeBytes(b)
			s.nested++
			s.message(content, field.Message())
		default:
			s.irregular = true
		}
		s.irregular = s.irregular || number <= previous && desc.IsMapEntry()
		b, previous = b[n:], number
	}
}

// varintKinds are the kinds of numbers in the requests of the client API.
var varintKinds = []protoreflect.Kind{
	protoreflect.Uint64Kind, protoreflect.BoolKind, protoreflect.EnumKind, protoreflect.Uint32Kind,
}
