package rpc

import (
	"errors"
	"fmt"

	"github.com/mortise-lock/mortise/proto/wire"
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
type boundedCodec struct{ wire.Codec }

func (c boundedCodec) Unmarshal(data mem.BufferSlice, v any) error {
	measured, ok := v.(*Measured)
	if ok {
		measured.Report(data.Len())
		v = measured.Message
	}
	if m, ok := v.(proto.Message); ok && data.Len() > 2*freeMessages {
		buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer buf.Free()
		limit := freeMessages + buf.Len()/bytesPerMessage
		nested := limit - chargeMessages(buf.ReadOnlyData(), m.ProtoReflect().Descriptor(), limit)
		if nested > limit {
			return fmt.Errorf("a request of %d bytes must have at most %d nested messages", buf.Len(), limit)
		}
		if measured != nil && measured.Reserve != nil && !measured.Reserve(buf.Len()+nested*decodedMessageBytes) {
			return errors.New("the server has no memory for the request")
		}
		data = mem.BufferSlice{buf}
	}
	return c.Codec.Unmarshal(data, v)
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
