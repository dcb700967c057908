// Package wire encodes and decodes the frames of the streams of clients and nodes without reflection. It is not
// intended for applications. In CPU profiles of `mortise bench pairs` with three nodes, encoding and decoding take 8%
// (strict tier) and 12% (fast tier) of the time of clients and servers together, against 13% and 19% with the protobuf
// library. BenchmarkFrames compares the two codecs alone. vtprotobuf 0.6.1 takes 7% and 8%, but it accepts invalid
// UTF-8, and would be a dependency of every application.
//
// A Message lists its fields once, for both encoding and decoding, in the order in which the library writes the fields:
// by number, with oneofs last. The encoding is identical to the library's, byte for byte. A message that does not fit
// its field list is passed to the library. That happens if the message has a oneof case that the list lacks or, when
// decoding, an unknown field or another order of fields. Decoding therefore also gives the same result as the library,
// including the rejection of invalid UTF-8. Both encoding and decoding discard unknown fields, except that decoding
// keeps the unknown fields that a Keeper asks for.
package wire

import (
	"errors"
	"slices"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Message is a protobuf message with a field list.
type Message interface {
	proto.Message
	// CodeFields passes every field to c. When c decodes, the message is empty, except that its message fields may
	// point to empty messages, which saves their allocations.
	CodeFields(c *Coder)
}

// Keeper is a message in which Decode keeps the unknown fields of one nested type, so that the receiver can reject
// them. That type must not have a field list. Decode asks only the outermost message.
type Keeper interface {
	KeepsUnknownFieldsOf() protoreflect.FullName
}

// Coder is the state of one Encode or Decode.
type Coder struct {
	decoding bool
	buf      []byte // the output, or the unread input of the current message
	declined bool   // the current message needs the library
	err      error
	keep     protoreflect.FullName // see Keeper
}

// maxPooledBytes bounds the output buffer of an idle Coder.
const maxPooledBytes = 256 << 10

var coders = sync.Pool{New: func() any { return new(Coder) }}

var errInvalidUTF8 = errors.New("string field contains invalid UTF-8")

// Encode calls use with the encoding of m, which is valid only during the call.
func Encode(m proto.Message, use func([]byte)) error {
	c := coders.Get().(*Coder)
	c.encode(m)
	err := c.err
	if err == nil {
		use(c.buf)
	}
	if cap(c.buf) <= maxPooledBytes {
		*c = Coder{buf: c.buf[:0]}
		coders.Put(c)
	}
	return err
}

// Decode replaces m with the message in b. It keeps no reference to b.
func Decode(b []byte, m proto.Message) error {
	proto.Reset(m)
	c := coders.Get().(*Coder)
	c.decoding = true
	if k, ok := m.(Keeper); ok {
		c.keep = k.KeepsUnknownFieldsOf()
	}
	c.decode(b, m)
	err := c.err
	*c = Coder{buf: c.buf} // decode has restored the empty output buffer
	coders.Put(c)
	return err
}

func (c *Coder) encode(m proto.Message) {
	start, outer := len(c.buf), c.declined
	listed, ok := m.(Message)
	c.declined = !ok
	if ok {
		listed.CodeFields(c)
	}
	if c.declined && c.err == nil {
		c.buf, c.err = proto.MarshalOptions{}.MarshalAppend(c.buf[:start], m)
	}
	c.declined = outer
}

func (c *Coder) decode(b []byte, m proto.Message) {
	rest := c.buf
	listed, ok := m.(Message)
	c.buf = b
	if ok {
		listed.CodeFields(c)
	}
	if (!ok || len(c.buf) > 0) && c.err == nil {
		c.err = proto.UnmarshalOptions{DiscardUnknown: c.keep == ""}.Unmarshal(b, m)
		if c.keep != "" {
			discardUnknown(m.ProtoReflect(), c.keep)
		}
	}
	c.buf = rest
}

// discardUnknown clears the unknown fields of m and of the messages in it, except in those of one type. The values of
// maps must not be messages.
func discardUnknown(m protoreflect.Message, except protoreflect.FullName) {
	if m.Descriptor().FullName() == except {
		return
	}
	m.SetUnknown(nil)
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case f.Message() == nil || f.IsMap() || !m.Has(f):
		case f.IsList():
			list := m.Get(f).List()
			for j := range list.Len() {
				discardUnknown(list.Get(j).Message(), except)
			}
		default:
			discardUnknown(m.Get(f).Message(), except)
		}
	}
}

// Next returns the number of the next field of the input, so that the caller can allocate a oneof case. It returns 0
// when encoding, at the end of the message, and if the field cannot be a message.
func (c *Coder) Next() protowire.Number {
	if c.decoding {
		if number, typ, n := protowire.ConsumeTag(c.buf); n > 0 && typ == protowire.BytesType {
			return number
		}
	}
	return 0
}

// Decline passes the current message to the library, because its oneof has no case that CodeFields knows.
func (c *Coder) Decline() { c.declined = true } // a decoder notices the unread input instead

// readField consumes the tag of a field and the varint after it, which is its value or its length. It consumes nothing
// and returns false if the input continues otherwise, or is truncated.
func (c *Coder) readField(number protowire.Number, typ protowire.Type) (uint64, bool) {
	tag, b := protowire.EncodeTag(number, typ), c.buf
	switch {
	case len(b) < 2:
		return 0, false
	case tag < 0x80 && b[0] == byte(tag):
		b = b[1:]
	case tag >= 0x80 && b[0] == byte(tag|0x80) && uint64(b[1]) == tag>>7 && b[1] < 0x80:
		b = b[2:]
	default:
		return 0, false
	}
	v, n := protowire.ConsumeVarint(b)
	if n < 0 || typ == protowire.BytesType && v > uint64(len(b)-n) {
		return 0, false
	}
	c.buf = b[n:]
	return v, true
}

func (c *Coder) readBytes(number protowire.Number) (b []byte, ok bool) {
	n, ok := c.readField(number, protowire.BytesType)
	b, c.buf = c.buf[:n], c.buf[n:]
	return b, ok
}

func (c *Coder) writeField(number protowire.Number, typ protowire.Type, v uint64) {
	c.buf = protowire.AppendVarint(protowire.AppendTag(c.buf, number, typ), v)
}

type integer interface {
	~uint64 | ~uint32 | ~int64 | ~int32
}

// Varint codes an integer or an enum.
func Varint[T integer](c *Coder, number protowire.Number, p *T) {
	if c.decoding {
		v, _ := c.readField(number, protowire.VarintType)
		*p = T(v)
	} else if *p != 0 {
		c.writeField(number, protowire.VarintType, uint64(*p))
	}
}

// Optional codes an optional integer.
func Optional[T integer](c *Coder, number protowire.Number, p **T) {
	if c.decoding {
		if v, ok := c.readField(number, protowire.VarintType); ok {
			*p = new(T)
			**p = T(v)
		}
	} else if *p != nil {
		c.writeField(number, protowire.VarintType, uint64(**p))
	}
}

// Bool codes a bool.
func Bool(c *Coder, number protowire.Number, p *bool) {
	if c.decoding {
		v, _ := c.readField(number, protowire.VarintType)
		*p = v != 0
	} else if *p {
		c.writeField(number, protowire.VarintType, 1)
	}
}

// String codes a string.
func String(c *Coder, number protowire.Number, p *string) {
	if c.decoding {
		b, _ := c.readBytes(number)
		*p = string(b)
	} else if *p != "" {
		c.writeField(number, protowire.BytesType, uint64(len(*p)))
		c.buf = append(c.buf, *p...)
	}
	if !utf8.ValidString(*p) {
		c.err = errInvalidUTF8
	}
}

// Bytes codes a bytes field.
func Bytes(c *Coder, number protowire.Number, p *[]byte) {
	if c.decoding {
		b, _ := c.readBytes(number)
		*p = append([]byte(nil), b...)
	} else if len(*p) > 0 {
		c.writeField(number, protowire.BytesType, uint64(len(*p)))
		c.buf = append(c.buf, *p...)
	}
}

type pointer[M any] interface {
	*M
	proto.Message
}

// Nested codes a message field.
func Nested[M any, P pointer[M]](c *Coder, number protowire.Number, p *P) {
	if !c.decoding {
		if *p != nil {
			c.writeMessage(number, *p)
		}
		return
	}
	b, ok := c.readBytes(number)
	if !ok {
		*p = nil
		return
	}
	if *p == nil {
		*p = new(M)
	}
	c.decode(b, *p)
}

// Case codes the message in a oneof, or an element of a repeated field. Unlike in Nested, nil is an empty message.
func Case[M any, P pointer[M]](c *Coder, number protowire.Number, m P) {
	if m == nil {
		m = new(M)
	}
	Nested(c, number, &m)
}

// Repeated codes a repeated message field.
func Repeated[M any, P pointer[M]](c *Coder, number protowire.Number, p *[]P) {
	if c.decoding {
		n := 0
		for ahead := (Coder{buf: c.buf}); ; n++ {
			if _, ok := ahead.readBytes(number); !ok {
				break
			}
		}
		// The elements are allocated separately, so that one that is retained does not retain its whole frame.
		for *p = slices.Grow(*p, n); n > 0; n-- {
			*p = append(*p, new(M))
		}
	}
	for _, m := range *p {
		Case(c, number, m)
	}
}

// writeMessage reserves one byte for the length, and moves the rare message that needs more.
func (c *Coder) writeMessage(number protowire.Number, m proto.Message) {
	c.writeField(number, protowire.BytesType, 0)
	start := len(c.buf)
	c.encode(m)
	if c.err != nil {
		return
	}
	size := uint64(len(c.buf) - start)
	if extra := protowire.SizeVarint(size) - 1; extra > 0 {
		c.buf = slices.Insert(c.buf, start, make([]byte, extra)...)
	}
	protowire.AppendVarint(c.buf[:start-1], size)
}

// Pair allocates two values together, such as a oneof case and its message.
func Pair[C, M any]() (*C, *M) {
	x := new(struct {
		c C
		m M
	})
	return &x.c, &x.m
}
