package shard

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
)

// HoldSum summarizes a set of holds, so that a unary client can compare its holds with those of its session in constant
// space. The zero value is the empty set. KeepAliveResponse in lock.proto specifies the checksum.
type HoldSum struct {
	Count    uint64
	Checksum uint64
}

// checksumBits lets clients add two checksums exactly in a float64.
const checksumBits = 48

// SumOfHold returns the HoldSum of one hold. It uses a hash because different shards issue equal tokens, and different
// sets of consecutive tokens have equal sums.
func SumOfHold[Name string | []byte](name Name, token Token) HoldSum {
	var buf [128]byte
	digest := sha256.Sum256(append(append(strconv.AppendUint(buf[:0], uint64(token), 10), ' '), name...))
	return HoldSum{1, binary.BigEndian.Uint64(digest[:]) >> (64 - checksumBits)}
}

// Plus returns the sum of the union of two disjoint sets.
func (s HoldSum) Plus(t HoldSum) HoldSum {
	return HoldSum{s.Count + t.Count, (s.Checksum + t.Checksum) % (1 << checksumBits)}
}

func (s HoldSum) minus(t HoldSum) HoldSum { return s.Plus(HoldSum{-t.Count, -t.Checksum}) }

// sumOf returns the HoldSum of an acquire, which is empty unless the acquire is a unary hold.
func (s *state) sumOf(a *acqRec) HoldSum {
	if a.state() != acqGranted || a.bits&flagRequestID == 0 {
		return HoldSum{}
	}
	return SumOfHold(s.nameOf(s.locks.At(a.lock)), Token(a.token))
}

// HoldSums returns the non-empty sums of a live registration's unary holds: one for each frozen span, and one for the
// rest. A span has the same sum in both shards of its migration, so a caller can count it once.
func (m *Machine) HoldSums(r Registration) (sums []HoldSum) {
	slot, live := m.regByNumber[r]
	if !live {
		return nil
	}
	rest := m.regs.At(slot).unaryHolds
	for i := range m.frozen {
		var span HoldSum
		first, end := m.frozen[i].memberRange(r)
		for _, x := range m.frozen[i].members[first:end] {
			span = span.Plus(m.sumOf(m.acqs.At(x.acq)))
		}
		if span.Count > 0 {
			sums, rest = append(sums, span), rest.minus(span)
		}
	}
	if rest.Count > 0 {
		sums = append(sums, rest)
	}
	return sums
}

// EachHold calls yield for the holds of a live registration, in no particular order, until it returns false.
func (m *Machine) EachHold(r Registration, yield func(InventoryHold) bool) {
	slot, live := m.regByNumber[r]
	if !live {
		return
	}
	for _, l := range []list{m.regs.At(slot).uncontended, m.regs.At(slot).contended} {
		for h := l.head; h != none; h = m.acqs.At(h).next {
			a := m.acqs.At(h)
			name := string(m.nameOf(m.locks.At(a.lock)))
			if !yield(InventoryHold{m.acquireID(a), name, Token(a.token), m.isIncoming(name)}) {
				return
			}
		}
	}
}
