package shard

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// batchVersion is the version of the log entry encoding:
//
//	version  1 byte
//	time     varint, ns of leader time
//	wall     varint, ms
//	count    uvarint
//	commands each a kind byte, then a nonce if that byte has the bit withNonce, then the fields that coder.command
//	         lists for the kind
//
// Integers are varints, zigzag-encoded if signed. Strings are length-prefixed. An AcquireID is a tag byte (0
// none, 1 seq, 2 request ID) and its value. An unknown version, kind or option is an error, because a replica
// that ignored it could diverge.
const batchVersion = 7

// withNonce marks the kind byte of a command that has a nonce. Builds without nonces stop at it as at an unknown kind.
const withNonce = 0x80

// withStart marks the kind byte of a command with KeepsStart, because a KindTakeOver has no flags.
const withStart = 0x40

// maxTime bounds leader time to about 146 years, so that adding a timeout cannot overflow.
const maxTime = 1 << 62

// ErrBadBatch is wrapped by every error of DecodeBatch.
var ErrBadBatch = errors.New("shard: cannot decode log entry")

// AppendTo appends the encoded batch to dst.
func (b *Batch) AppendTo(dst []byte) []byte {
	dst = append(dst, batchVersion)
	dst = binary.AppendVarint(dst, int64(b.Time))
	dst = binary.AppendVarint(dst, b.WallMS)
	dst = binary.AppendUvarint(dst, uint64(len(b.Commands)))
	c := coder{out: dst}
	for i := range b.Commands {
		c.kindAndNonce(&b.Commands[i])
		c.command(&b.Commands[i])
	}
	return c.out
}

// DecodeBatch is the inverse of AppendTo. The strings in the result share one copy of data. Errors wrap
// ErrBadBatch.
func DecodeBatch(data []byte) (Batch, error) {
	var b Batch
	err := decodeBatch(data, &b)
	return b, err
}

func decodeBatch(data []byte, b *Batch) error {
	b.Commands = b.Commands[:0]
	c := coder{in: string(data), reading: true}
	if version := c.byte(); c.err == nil && version != batchVersion {
		return fmt.Errorf("%w: got version %d, want %d", ErrBadBatch, version, batchVersion)
	}
	c.varint((*int64)(&b.Time))
	if b.Time < 0 || b.Time > maxTime {
		c.fail("leader time out of range")
	}
	c.varint(&b.WallMS)
	for n := c.count(0); n > 0 && c.err == nil; n-- {
		b.Commands = append(b.Commands, Command{})
		c.kindAndNonce(&b.Commands[len(b.Commands)-1])
		c.command(&b.Commands[len(b.Commands)-1])
	}
	if c.err == nil && len(c.in) != 0 {
		c.fail("trailing bytes")
	}
	if c.err != nil {
		b.Commands = nil
	}
	return c.err
}

// coder encodes or decodes fields through pointers, so that both directions share one field list. The first
// error is sticky.
type coder struct {
	reading bool
	in      string
	out     []byte
	err     error
}

func (c *coder) fail(msg string) {
	if c.err == nil {
		c.err = fmt.Errorf("%w: %s", ErrBadBatch, msg)
		c.in = ""
	}
}

func (c *coder) kindAndNonce(x *Command) {
	kind := byte(x.Kind)
	if x.Nonce != 0 {
		kind |= withNonce
	}
	if x.KeepsStart {
		kind |= withStart
	}
	c.uint8(&kind)
	if kind&withNonce != 0 {
		c.uvarint(&x.Nonce)
	}
	if c.reading {
		x.Kind, x.KeepsStart = Kind(kind&^(withNonce|withStart)), kind&withStart != 0
		if kind&withNonce != 0 && x.Nonce == 0 || x.KeepsStart && x.Kind != KindAcquire && x.Kind != KindTakeOver {
			c.fail(fmt.Sprintf("unknown command kind %d: run the build that wrote it, or a newer one", kind))
		}
	}
}

func (c *coder) limitStamp(x *LimitStamp) {
	c.uvarint(&x.Generation)
	if x.Generation == 0 {
		c.fail("a stamp without a generation")
	}
	c.flag(&x.Matches)
	if x.Matches {
		c.uvarint32(&x.Limit)
	}
}

func (c *coder) command(x *Command) {
	switch x.Kind {
	case KindAcquire:
		c.sessionHeader(x)
		c.id(&x.Acquire)
		c.text(&x.Name)
		c.uint8((*uint8)(&x.Mode))
		c.uvarint32(&x.Permits)
		c.uvarint32(&x.Limit)
		c.varint(&x.Wait)
		c.flag(&x.Poll)
		c.options(&x.Options)
		hasOwner, stamped := x.Owner != 0, x.Setting != LimitStamp{}
		c.flags(&x.Provisional, &x.ClaimsUnowned, &x.KeepsValue, &hasOwner, &stamped)
		if stamped {
			c.limitStamp(&x.Setting)
		}
		if hasOwner {
			c.uvarint((*uint64)(&x.Owner))
			if x.Owner == 0 {
				c.fail("the owner of a claim is 0")
			}
		}
	case KindConfirm:
		c.sessionHeader(x)
		c.id(&x.Acquire)
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
	case KindSetLimit:
		c.text(&x.Name)
		c.uvarint32(&x.Limit)
	case KindApplyLimit:
		c.text(&x.Name)
		c.limitStamp(&x.Setting)
	case KindSetMinHold:
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
		c.uvarint((*uint64)(&x.Owner))
		c.varint(&x.MinHoldLeft)
		c.uvarint(&x.MinHoldSeq)
	case KindWaitTimeout:
		c.uvarint((*uint64)(&x.Registration))
		c.id(&x.Acquire)
		c.text(&x.Name)
	case KindCancel:
		c.sessionHeader(x)
		c.id(&x.Acquire)
		c.text(&x.Name)
	case KindRelease:
		c.sessionHeader(x)
		c.id(&x.Acquire)
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
		c.uvarint((*uint64)(&x.Owner))
	case KindExpire:
		c.uvarint((*uint64)(&x.Registration))
		c.uvarint(&x.Epoch)
		c.uvarint(&x.Term)
	case KindClose:
		c.sessionHeader(x)
		c.uint8((*uint8)(&x.Reason))
		c.text(&x.Actor)
		c.text(&x.Comment)
	case KindDropIdle:
		c.uvarint((*uint64)(&x.Registration))
	case KindEndLockDelay:
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
	case KindForceRelease:
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
		c.text(&x.Actor)
		c.text(&x.Comment)
	case KindTakeOver:
		c.text(&x.Name)
		c.uvarint((*uint64)(&x.Token))
		c.options(&x.Options)
		c.text(&x.Client)
		c.uvarint((*uint64)(&x.Owner))
		c.text(&x.Actor)
		c.text(&x.Comment)
	case KindRaiseToken:
		c.uvarint((*uint64)(&x.Token))
	case KindCheckpoint:
		for i := range listLen(c, &x.Checkpoints) {
			c.checkpoint(&x.Checkpoints[i])
		}
	case KindBeginMigration, KindFreeze, KindImport, KindPurge, KindRejectSpan, KindUnfreeze, KindActivate, KindAssign:
		if c.reading {
			x.Migration = new(Migration)
		}
		c.migration(x.Kind, x.Migration)
	default:
		c.fail(fmt.Sprintf("unknown command kind %d: run the build that wrote it, or a newer one", x.Kind))
	}
}

func (c *coder) options(x *Options) {
	c.text((*string)(x))
	if c.reading && x.hasUnknown() {
		c.fail("unknown option of an acquire: run the build that wrote it, or a newer one")
	}
}

func (c *coder) checkpoint(x *Checkpoint) {
	c.uvarint((*uint64)(&x.Registration))
	c.uvarint(&x.Epoch)
	c.varint((*int64)(&x.Deadline))
}

func (c *coder) migration(k Kind, h *Migration) {
	c.uvarint(&h.ID)
	c.uvarint(&h.CompletedBelow)
	c.uvarint32((*uint32)(&h.Peer))
	switch k {
	case KindBeginMigration:
		return
	case KindAssign:
		c.uvarint(&h.Floor)
		for i := range listLen(c, &h.Owns) {
			c.selector(&h.Owns[i])
		}
		return
	}
	c.uvarint32(&h.Span)
	c.uvarint(&h.Generation)
	switch k {
	case KindFreeze:
		c.selector(&h.Selector)
	case KindActivate:
		for i := range listLen(c, &h.Leases) {
			c.raw16((*[16]byte)(&h.Leases[i].Session))
			c.varint(&h.Leases[i].Remaining)
		}
	case KindImport:
		c.uvarint(&h.ExportIndex)
		c.uvarint32(&h.Chunk)
		c.text(&h.Data)
		if c.reading && len(h.Data) > 0 && h.Data[0] > snapshotFormat {
			c.fail(fmt.Sprintf("span has format %d, newer than the supported format %d", h.Data[0], snapshotFormat))
		}
		if c.reading && chunkHasUnknownOption(h.Data) {
			c.fail("unknown option in a span: run the build that wrote it, or a newer one")
		}
	}
}

func (c *coder) selector(s *Selector) {
	c.text(&s.Prefix)
	for i := range listLen(c, &s.Excluded) {
		c.text(&s.Excluded[i])
	}
	c.uvarint(&s.HashFirst)
	c.uvarint(&s.HashLast)
}

// count encodes or decodes a list length. Each item takes at least one byte, so the remaining input bounds
// it.
func (c *coder) count(n int) int {
	v := uint64(n)
	c.uvarint(&v)
	if c.reading && v > uint64(len(c.in)) {
		c.fail("list length exceeds the input")
		return 0
	}
	return int(v)
}

func (c *coder) sessionHeader(x *Command) {
	c.uvarint((*uint64)(&x.Registration))
	c.uvarint(&x.FirstIncompleteSeq)
	if x.Registration == 0 {
		c.raw16((*[16]byte)(&x.Session))
		c.text(&x.Client)
		c.varint(&x.TTL)
	}
}

func (c *coder) id(x *AcquireID) {
	var tag byte
	if !c.reading {
		if x.Seq != 0 {
			tag = 1
		} else if x.RequestID != [16]byte{} {
			tag = 2
		}
	}
	c.uint8(&tag)
	switch tag {
	case 0:
	case 1:
		c.uvarint(&x.Seq)
		if c.reading && x.Seq == 0 {
			c.fail("zero acquire seq")
		}
	case 2:
		c.raw16(&x.RequestID)
		if c.reading && c.err == nil && x.RequestID == [16]byte{} {
			c.fail("zero request ID")
		}
	default:
		c.fail("unknown acquire ID tag")
	}
}

func (c *coder) byte() byte {
	if len(c.in) == 0 {
		c.fail("unexpected end of input")
		return 0
	}
	b := c.in[0]
	c.in = c.in[1:]
	return b
}

func (c *coder) uint8(x *uint8) {
	if c.reading {
		*x = c.byte()
	} else {
		c.out = append(c.out, *x)
	}
}

func (c *coder) uvarint(x *uint64) {
	if !c.reading {
		c.out = binary.AppendUvarint(c.out, *x)
		return
	}
	v, n := binary.Uvarint([]byte(c.in[:min(len(c.in), binary.MaxVarintLen64)]))
	if n <= 0 || n > 1 && c.in[n-1] == 0 {
		c.fail("truncated, overflowing or non-canonical varint")
		return
	}
	*x, c.in = v, c.in[n:]
}

func (c *coder) uvarint32(x *uint32) {
	v := uint64(*x)
	c.uvarint(&v)
	if c.reading {
		if v > 1<<32-1 {
			c.fail("integer overflows 32 bits")
			return
		}
		*x = uint32(v)
	}
}

func (c *coder) varint(x *int64) {
	v := uint64(*x)<<1 ^ uint64(*x>>63)
	c.uvarint(&v)
	if c.reading {
		*x = int64(v>>1) ^ -int64(v&1)
	}
}

func (c *coder) text(s *string) {
	n := uint64(len(*s))
	c.uvarint(&n)
	if !c.reading {
		c.out = append(c.out, *s...)
		return
	}
	if n > uint64(len(c.in)) {
		c.fail("string length exceeds the input")
		return
	}
	*s, c.in = c.in[:n], c.in[n:]
}

func (c *coder) raw16(x *[16]byte) {
	if !c.reading {
		c.out = append(c.out, x[:]...)
		return
	}
	if len(c.in) < 16 {
		c.fail("unexpected end of input")
		return
	}
	copy(x[:], c.in)
	c.in = c.in[16:]
}

// listLen encodes or decodes the length of *list and returns it. When decoding, it allocates the list.
func listLen[T any](c *coder, list *[]T) int {
	if n := c.count(len(*list)); c.reading && n > 0 {
		*list = make([]T, n)
	}
	return len(*list)
}

func (c *coder) flag(x *bool) { c.flags(x) }

// flags codes up to eight booleans as one byte, the first in its lowest bit.
func (c *coder) flags(xs ...*bool) {
	var b uint8
	for i, x := range xs {
		if *x {
			b |= 1 << i
		}
	}
	c.uint8(&b)
	if c.reading {
		if b>>len(xs) != 0 {
			c.fail("invalid boolean")
		}
		for i, x := range xs {
			*x = b&(1<<i) != 0
		}
	}
}
