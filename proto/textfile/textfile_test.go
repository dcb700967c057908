package textfile

import (
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"time"
)

func TestReadDecodesByTheByteOrderMark(t *testing.T) {
	for raw, want := range map[string]string{
		"":                          "",
		"a":                         "a",
		"\ufeff":                    "",
		"\ufeffaé\r\n":              "aé\r\n",
		"\xff\xfea\x00\xe9\x00":     "aé",
		"\xfe\xff\x00a\x00\xe9":     "aé",
		"a password with \xe9 \x00": "a password with \xe9 \x00",
	} {
		if got, err := Read(strings.NewReader(raw), "f", 100); err != nil || string(got) != want {
			t.Errorf("Read(%q) = %q, %v; want %q", raw, got, err, want)
		}
	}
}

// endless counts the bytes that are read from it.
type endless struct{ read int }

func (e *endless) Read(p []byte) (int, error) {
	e.read += len(p)
	return len(p), nil
}

func TestReadStopsAtTheLimit(t *testing.T) {
	var r endless
	_, err := Read(&r, "f", MaxToken)
	if !errors.Is(err, ErrTooLarge) || err.Error() != "f is larger than the limit of 64 KiB" || r.read != MaxToken+1 {
		t.Errorf("got %v after %d bytes", err, r.read)
	}
	if text, err := Read(io.LimitReader(&r, MaxToken), "f", MaxToken); err != nil || len(text) != MaxToken {
		t.Errorf("at the limit: got %d bytes, %v", len(text), err)
	}
}

func TestCheckNamesTheLine(t *testing.T) {
	for text, want := range map[string]string{
		"a\né\n":       "<nil>",
		"a\n\xe9\n":    "line 2 is not UTF-8 text; save the file as UTF-8",
		"a\x00b\x00\n": "line 1 is not UTF-8 text; save the file as UTF-8",
	} {
		if got := fmt.Sprint(Check([]byte(text))); got != want {
			t.Errorf("Check(%q) = %s, want %s", text, got, want)
		}
	}
}

// testParser checks the results for accepted texts, and a part of the message for refused texts.
func testParser[T comparable](t *testing.T, parse func(string) (T, error), good map[string]T, bad map[string]string) {
	t.Helper()
	for text, want := range good {
		if got, err := parse(text); err != nil || got != want {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for text, want := range bad {
		got, err := parse(text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: got %v, %v; want an error with %q", text, got, err, want)
		}
	}
}

func TestToken(t *testing.T) {
	testParser(t, Token,
		map[string]string{"a.B-c=": "a.B-c=", "\ufeff x\r\n\r\n": "x", "x\u00a0": "x", "bearers": "bearers"},
		map[string]string{
			" \n": "empty", `"secret"`: "quotes", "'secret'\n": "quotes", `"secret",`: "quotes", "s\x00e\x00": "UTF-8",
			"BEARER secret": "Bearer", "secret\nsecret": "line", "secret 2": "spaces", "“secret”": "ASCII",
		})
}

func TestBool(t *testing.T) {
	testParser(t, Bool,
		map[string]bool{"True": true, "YES\r": true, " on": true, "1": true, "F": false, "No": false, "off": false},
		map[string]string{"": "true or false", "2": "true or false"})
}

func TestInt(t *testing.T) {
	testParser(t, Int,
		map[string]int64{"010": 10, "08": 8, " +1_000\r": 1000, "-3": -3, "0X1f": 31, "0": 0},
		map[string]string{
			"": "an integer", "1,500": "separators", "1.500": "separators", "0x_": "an integer", "1k": "an integer",
			"9223372036854775808": "an integer",
		})
}

func TestUint(t *testing.T) {
	testParser(t, func(text string) (uint64, error) { return Uint(text, 32) },
		map[string]uint64{"010": 10, "4294967295": math.MaxUint32},
		map[string]string{"-1": "non-negative", "4294967296": "at most 4294967295"})
}

func TestDuration(t *testing.T) {
	testParser(t, Duration,
		map[string]time.Duration{
			"0": 0, "-1s": -time.Second, "7d": 168 * time.Hour, "1.5D": 36 * time.Hour, "1d12h": 36 * time.Hour,
			" 1h 30m\r": 90 * time.Minute, "30 S": 30 * time.Second, "5min": 5 * time.Minute,
			"500MS": 500 * time.Millisecond, "2 days": 48 * time.Hour,
		},
		map[string]string{
			"": "a duration", "30": "a duration", "1h30": "a duration", "1M": "months", "1,5h": "a duration",
			"1y": "a duration", "200000d": "a duration", "100000d100000d": "a duration",
		})
}
