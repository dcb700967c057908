package textfile

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
	"time"
	"unicode"
)

// Trim removes the white space and any byte order mark around text. A value that a shell has taken from a file keeps
// the file's mark and carriage return.
func Trim(text string) string {
	return strings.TrimFunc(text, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
}

// The errors of the following parsers continue a sentence that starts with the name of the field.

// Bool parses true, t, yes, y, on and 1, and their opposites, in any letter case.
func Bool(text string) (bool, error) {
	switch strings.ToLower(Trim(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("must be true or false, got %q", text)
}

// Int parses a decimal integer, or a hexadecimal integer after 0x. Leading zeros do not mean octal, and underscores may
// group the digits.
func Int(text string) (int64, error) {
	n, ok := integer(text)
	if !ok || !n.IsInt64() {
		return 0, badInteger("an integer", text)
	}
	return n.Int64(), nil
}

// Uint is like [Int], for an unsigned integer of at most 64 bits.
func Uint(text string, bits int) (uint64, error) {
	n, ok := integer(text)
	switch {
	case !ok || n.Sign() < 0:
		return 0, badInteger("a non-negative integer", text)
	case n.BitLen() > bits:
		return 0, fmt.Errorf("must be at most %d, got %q", uint64(math.MaxUint64)>>(64-bits), text)
	}
	return n.Uint64(), nil
}

var (
	integerSyntax = regexp.MustCompile(`^([+-]?)(?:(\d[\d_]{0,63})|0[xX]([[:xdigit:]_]{1,64}))$`)
	// groupedDigits is ambiguous: 1,500 and 1.500 are each a fraction in some countries.
	groupedDigits = regexp.MustCompile(`\d[.,' ]\d`)
)

func integer(text string) (*big.Int, bool) {
	m := integerSyntax.FindStringSubmatch(Trim(text))
	if m == nil {
		return nil, false
	}
	base := 10
	if m[3] != "" {
		base = 16
	}
	return new(big.Int).SetString(m[1]+strings.ReplaceAll(m[2]+m[3], "_", ""), base)
}

func badInteger(kind, text string) error {
	if groupedDigits.MatchString(text) {
		kind += " without a fraction or separators"
	}
	return fmt.Errorf("must be %s, got %q", kind, text)
}

var durationTerm = regexp.MustCompile(`^([\d.]+)\s*(\pL+)\s*`)

// units maps the names that [time.ParseDuration] lacks to its own. A day is 24 hours.
var units = map[string]string{
	"sec": "s", "secs": "s", "second": "s", "seconds": "s",
	"min": "m", "mins": "m", "minute": "m", "minutes": "m",
	"hr": "h", "hrs": "h", "hour": "h", "hours": "h",
	"day": "d", "days": "d",
}

// Duration is like [time.ParseDuration], and also accepts days, spaces, upper case and units such as "min".
func Duration(text string) (time.Duration, error) {
	rest := Trim(text)
	if d, err := time.ParseDuration(rest); err == nil {
		return d, nil
	}
	var sum time.Duration
	for {
		m := durationTerm.FindStringSubmatch(rest)
		if m == nil {
			return 0, fmt.Errorf("%w, got %q", errDuration, text)
		}
		if m[2] == "M" {
			return 0, fmt.Errorf("must have m for minutes or d for days, because M can mean months, got %q", text)
		}
		unit, times := strings.ToLower(m[2]), time.Duration(1)
		if short, ok := units[unit]; ok {
			unit = short
		}
		if unit == "d" {
			unit, times = "h", 24
		}
		d, err := time.ParseDuration(m[1] + unit)
		if err != nil || d > (math.MaxInt64-sum)/times {
			return 0, fmt.Errorf("%w, got %q", errDuration, text)
		}
		sum, rest = sum+d*times, rest[len(m[0]):]
		if rest == "" {
			return sum, nil
		}
	}
}

var errDuration = errors.New("must be a duration such as 500ms, 30s or 1h30m")
