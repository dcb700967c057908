package lockv1

import (
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// TestIsPlainText puts every pair of bytes at every offset of two words and a remainder.
func TestIsPlainText(t *testing.T) {
	for _, filler := range []string{" ", "~"} {
		for offset := range 18 {
			for pair := range 1 << 16 {
				b := []byte(strings.Repeat(filler, 19))
				b[offset], b[offset+1] = byte(pair>>8), byte(pair)
				s := string(b)
				if want := utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl); IsPlainText(s) != want {
					t.Fatalf("IsPlainText(%q) = %t", s, !want)
				}
			}
		}
	}
}
