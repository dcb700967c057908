package shard

import (
	"strings"
	"testing"
)

// TestIsPrintableASCII puts every pair of bytes at every offset of two words and a remainder.
func TestIsPrintableASCII(t *testing.T) {
	for _, filler := range []string{" ", "~"} {
		for offset := range 18 {
			for pair := range 1 << 16 {
				b := []byte(strings.Repeat(filler, 19))
				x, y := byte(pair>>8), byte(pair)
				b[offset], b[offset+1] = x, y
				if want := min(x, y) >= ' ' && max(x, y) <= '~'; isPrintableASCII(string(b)) != want {
					t.Fatalf("isPrintableASCII(%q) = %t", b, !want)
				}
			}
		}
	}
}
