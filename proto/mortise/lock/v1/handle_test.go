package lockv1

import (
	"strings"
	"testing"
)

func TestHandle(t *testing.T) {
	malformed := []string{FormatHandle("", 1, 1), FormatHandle("a\n", 1, 1), FormatHandle("\xff", 1, 1),
		FormatHandle(strings.Repeat("a", MaxNameBytes+1), 1, 1), FormatHandle("a", 0, 1), FormatHandle("a", 1, 0),
		FormatHandle("a", MaxToken+1, 1), FormatHandle("a", 1, MaxReservationKey+1)}
	for _, c := range []struct {
		name       string
		token, key uint64
		handle     string
	}{
		{"export/42", 7, 1234567890123456, "mr1.ZXhwb3J0LzQy.7.1234567890123456.d6a4cebb"},
		{"é ~?/x", MaxToken, 1, "mr1.w6kgfj8veA.9007199254740991.1.0684a140"},
		{"???>>>", 1, 2, "mr1.Pz8_Pj4-.1.2.504adf5a"},
	} {
		if got := FormatHandle(c.name, c.token, c.key); got != c.handle {
			t.Errorf("FormatHandle = %s, want %s", got, c.handle)
		}
		name, token, key, err := ParseHandle(" " + c.handle + "\r\n")
		if err != nil || name != c.name || token != c.token || key != c.key {
			t.Errorf("ParseHandle(%s) = %q, %d, %d, %v", c.handle, name, token, key, err)
		}
		for i := range len(c.handle) {
			changed := []byte(c.handle)
			changed[i] ^= 1
			malformed = append(malformed, c.handle[:i], string(changed))
		}
	}
	for _, s := range malformed {
		if _, _, _, err := ParseHandle(s); err == nil {
			t.Errorf("ParseHandle accepts %q", s)
		}
	}
}
