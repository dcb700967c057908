// Package textfile reads what people save or type: text files, tokens, booleans, integers and durations. Ordinary
// variations give the same result as the clean input, and other input gets an error that names the cause.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Limits of files, in bytes.
const (
	// MaxToken bounds a file with a token or a password.
	MaxToken = 64 << 10
	// MaxFile bounds certificates, keys and settings. It is several times the size of an operating system's CA bundle.
	MaxFile = 1 << 20
)

// ErrTooLarge means that an input exceeds its limit.
var ErrTooLarge = errors.New("larger than the limit")

// Read returns the text in r, which name identifies in errors. It reads at most limit+1 bytes. A byte order mark
// selects UTF-8 or UTF-16, and is removed. Without a mark the bytes are unchanged, because a password can be any bytes.
func Read(r io.Reader, name string, limit int64) ([]byte, error) {
	raw, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(raw)) > limit {
		return nil, fmt.Errorf("%s is %w of %s", name, ErrTooLarge, formatSize(limit))
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// ReadFile is like [Read], for the file at path.
func ReadFile(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Read(f, path, limit)
}

// Check returns an error for text that is not UTF-8. A NUL counts as such, because it indicates UTF-16 without a byte
// order mark.
func Check(text []byte) error {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if !isText(line) {
			return fmt.Errorf("line %d %w", number, errEncoding)
		}
	}
	return nil
}

var errEncoding = errors.New("is not UTF-8 text; save the file as UTF-8")

func isText(b []byte) bool { return utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 }

func formatSize(n int64) string {
	switch {
	case n%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", n>>20)
	case n%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d bytes", n)
}
