package rpc

import (
	"errors"
	"fmt"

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
	if buf.Len() > 2*freeMessages {
		limit := freeMessages + buf.Len()/bytesPerMessage
		nested := limit - chargeMessages(buf.ReadOnlyData(), m.ProtoReflect().Descriptor(), limit)
		if nested > limit {
			return fmt.Errorf("a request of %d bytes must have at most %d nested messages", buf.Len(), limit)
		}
		if measured != nil && measured.Reserve != nil && !measured.Reserve(buf.Len()+nested*decodedMessageBytes) {
			return errors.New("the server has no memory for the request")
		}
	}
	switch m.(type) {
	case *lockv1.StreamRequest, *lockv1.AcquireRequest, *lockv1.ReleaseRequest:
		return decodeKnown(buf.ReadOnlyData(), m)
	}
	return proto.Unmarshal(buf.ReadOnlyData(), m)
}

// decodeKnown discards unknown fields, for which the inbox does not charge. It keeps those among the options of an
// acquire, because the gateway must reject an option that it cannot honour.
func decodeKnown(b []byte, m proto.Message) error {
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, m); err != nil || proto.Size(m) == len(b) {
		return err
	}
	err := proto.Unmarshal(b, m) // the first pass may have discarded a field
	discardUnknown(m.ProtoReflect())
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

// chargeMessages subtracts the number of nested messages in b from budget, and stops once the result is negative. It
// also stops at malformed input, as the decoder will.
func chargeMessages(b []byte, desc protoreflect.MessageDescriptor, budget int) int {
	for len(b) > 0 && budget >= 0 {
		number, typ, tagLen := protowire.ConsumeTag(b)
		if tagLen < 0 {
			break
		}
		valueLen := protowire.ConsumeFieldValue(number, typ, b[tagLen:])
		if valueLen < 0 {
			break
		}
		field := desc.Fields().ByNumber(number)
		if typ == protowire.BytesType && field != nil && field.Message() != nil {
			nested, _ := protowire.ConsumeBytes(b[tagLen:])
			budget = chargeMessages(nested, field.Message(), budget-1)
		}
		b = b[tagLen+valueLen:]
	}
	return budget
}
