package lockv1

import (
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf8"
)

// IsPlainText reports whether s is UTF-8 without control characters, as the name of a lock or a client must be.
//
// A name is checked by its SDK, its gateway, its leader and every replica, so printable ASCII is skipped eight bytes at
// a time.
func IsPlainText(s string) bool {
	const ones = 0x0101010101010101
	for ; len(s) >= 8; s = s[8:] {
		// The three terms have the high bit of a byte that is below 0x20, is 0x7f, or is not ASCII.
		x := binary.LittleEndian.Uint64([]byte(s[:8]))
		if ((x-0x20*ones)|(x+ones)|x)&(0x80*ones) != 0 {
			break
		}
	}
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
