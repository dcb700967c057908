package fastlock

import (
	"encoding/binary"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// A chunk carries a part of a table to another node. Each of its locks is encoded as three uvarints (the token, the
// nanoseconds since the grant, and the nanoseconds until the expiry) and three strings with uvarint lengths (the name,
// the client and the account). The times are relative, because the clocks of two nodes have different origins.

// Len returns the number of locks, including expired locks that are not yet removed.
func (t *Table) Len() int { return len(t.byExpiry) }

// Export encodes the locks from an offset on, until the chunk has at least size bytes. It returns the offset of the
// next chunk, which is Len after the last lock. Offsets are valid only while the table does not change. Locks that
// expire early tend to come first.
func (t *Table) Export(now Time, offset, size int) (chunk []byte, next int) {
	for next = offset; next < t.Len() && len(chunk) < size; next++ {
		l := t.byExpiry[next]
		for _, v := range [...]uint64{l.Token, uint64(now - l.GrantedAt), uint64(max(l.expiresAt-now, 0))} {
			chunk = binary.AppendUvarint(chunk, v)
		}
		for _, s := range [...]string{l.Name, l.Client, l.account} {
			chunk = protowire.AppendString(chunk, s)
		}
	}
	return chunk, next
}

// Import adds the unexpired locks of a chunk whose names keep accepts, up to the first malformed lock. Their remaining
// times count from now, so the chunk's time in transit lengthens them. Import returns the number of locks that it
// dropped because their accounts have used their shares of the budget.
func (t *Table) Import(now Time, chunk []byte, keep func(name string) bool) (denied int) {
	for len(chunk) > 0 {
		var numbers [3]uint64
		var texts [3]string
		for i := range len(numbers) + len(texts) {
			var n int
			if i < len(numbers) {
				numbers[i], n = protowire.ConsumeVarint(chunk)
			} else {
				texts[i-len(numbers)], n = protowire.ConsumeString(chunk)
			}
			if n < 0 {
				return denied
			}
			chunk = chunk[n:]
		}
		token, age, remaining := numbers[0], time.Duration(numbers[1]), time.Duration(numbers[2])
		name, client, account := texts[0], texts[1], texts[2]
		if remaining <= 0 || !keep(name) {
			continue
		}
		if l := t.Acquire(now, name, token, remaining, client, account); l == nil {
			denied++
		} else if l.Token == token {
			l.GrantedAt = now - age
		}
	}
	return denied
}
