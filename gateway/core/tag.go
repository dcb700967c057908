package core

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"math"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// maxTags bounds the tags of one request.
const maxTags = 16_384

// tag states that a hold or wait was in a registration at an epoch (T3). It is not signed, because the shard checks
// that the registration belongs to the caller's session.
type tag struct {
	shard               shard.ID
	registration, epoch uint64
}

const maxTagBytes = 3 * binary.MaxVarintLen64

// String returns three varints in base64url. Registration numbers and epochs start at the same large number, so the
// epoch is stored as their difference.
func (t tag) String() string {
	b := make([]byte, 0, maxTagBytes)
	b = binary.AppendUvarint(b, uint64(t.shard))
	b = binary.AppendUvarint(b, t.registration)
	b = binary.AppendVarint(b, int64(t.epoch-t.registration))
	return base64.RawURLEncoding.EncodeToString(b)
}

// parseTag is the inverse of tag.String.
func parseTag(text string) (tag, *lockv1.Failure) {
	if t, ok := decodeTag(text); ok {
		return t, nil
	}
	return tag{}, invalid("tags", "must contain only unmodified tags from the responses to Acquire and KeepAlive")
}

func decodeTag(text string) (t tag, ok bool) {
	var buf [maxTagBytes]byte
	if base64.RawURLEncoding.DecodedLen(len(text)) > len(buf) {
		return t, false
	}
	n, err := base64.RawURLEncoding.Decode(buf[:], []byte(text))
	b := buf[:n]
	id, k := binary.Uvarint(b)
	if err != nil || k <= 0 || id == 0 || id > math.MaxUint32 {
		return t, false
	}
	b = b[k:]
	registration, k := binary.Uvarint(b)
	if k <= 0 {
		return t, false
	}
	b = b[k:]
	difference, k := binary.Varint(b)
	return tag{shard.ID(id), registration, registration + uint64(difference)}, k > 0 && k == len(b)
}

func (t tag) compare(u tag) int {
	return cmp.Or(cmp.Compare(t.shard, u.shard), cmp.Compare(t.registration, u.registration),
		cmp.Compare(t.epoch, u.epoch))
}
