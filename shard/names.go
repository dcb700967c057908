package shard

import (
	"encoding/binary"
	"fmt"
	"unicode"
	"unicode/utf8"

	"github.com/cespare/xxhash/v2"
)

// RuleError reports an invalid field.
type RuleError struct {
	// Field is the name of the invalid field.
	Field string
	// Rule states the violated constraint.
	Rule string
	// Got briefly describes the invalid value.
	Got string
}

// Error implements error.
func (e *RuleError) Error() string {
	return fmt.Sprintf("%s: %s (got %s)", e.Field, e.Rule, e.Got)
}

// ValidateName returns a *RuleError unless name is 1 to MaxName bytes of UTF-8 without control characters.
func ValidateName(name string) error { return validateText("name", name, MaxName) }

// ValidateClient is like ValidateName for a client name of up to MaxClient bytes.
func ValidateClient(client string) error { return validateText("client", client, MaxClient) }

func validateText(field, s string, limit int) error {
	if len(s) == 0 {
		return &RuleError{Field: field, Rule: fmt.Sprintf("must have 1 to %d bytes", limit), Got: "none"}
	}
	if len(s) > limit {
		return &RuleError{
			Field: field, Rule: fmt.Sprintf("must have 1 to %d bytes", limit), Got: fmt.Sprintf("%d bytes", len(s)),
		}
	}
	if isPrintableASCII(s) {
		return nil
	}
	for i, r := range s {
		switch {
		case unicode.IsControl(r):
			return &RuleError{field, "must not contain control characters", fmt.Sprintf("U+%04X at byte %d", r, i)}
		case r == utf8.RuneError && !hasPrefix(s[i:], string(utf8.RuneError)):
			return &RuleError{field, "must be valid UTF-8", fmt.Sprintf("byte 0x%02x at byte %d", s[i], i)}
		}
	}
	return nil
}

// isPrintableASCII spares most names the decoding of runes. A name is validated at its gateway, at its leader and by
// every replica, so the function takes eight bytes at a time.
func isPrintableASCII(s string) bool {
	const ones = 0x0101010101010101
	for ; len(s) >= 8; s = s[8:] {
		// The three terms have the high bit of a byte that is below 0x20, is 0x7f, or is not ASCII.
		x := binary.LittleEndian.Uint64([]byte(s[:8]))
		if ((x-0x20*ones)|(x+ones)|x)&(0x80*ones) != 0 {
			return false
		}
	}
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' {
			return false
		}
	}
	return true
}

// HashName is the hash that decides which shard owns a name: xxhash64 with
// seed 0. It is part of stored data and of the wire contract.
func HashName(name string) uint64 { return xxhash.Sum64String(name) }
