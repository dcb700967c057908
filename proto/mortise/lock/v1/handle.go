package lockv1

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

var errHandle = errors.New("malformed or truncated reservation handle")

// FormatHandle returns the handle of a reservation: "mr1.NAME.TOKEN.KEY.CHECK". NAME is the lock's full name in
// unpadded base64url, and the numbers are decimal. CHECK is the first 8 hexadecimal digits of the SHA-256 of the text
// before the last dot, so that a damaged handle is not mistaken for that of an ended reservation.
func FormatHandle(name string, token, key uint64) string {
	text := fmt.Sprintf("mr1.%s.%d.%d", base64.RawURLEncoding.EncodeToString([]byte(name)), token, key)
	sum := sha256.Sum256([]byte(text))
	return fmt.Sprintf("%s.%x", text, sum[:4])
}

// ParseHandle is the inverse of FormatHandle. It ignores ASCII whitespace around the handle, and returns an error
// unless the name, the token and the key are valid.
func ParseHandle(s string) (name string, token, key uint64, err error) {
	s = strings.Trim(s, " \t\n\v\f\r")
	parts := strings.SplitN(s, ".", 5)
	if len(parts) != 5 {
		return "", 0, 0, errHandle
	}
	decoded, nameErr := base64.RawURLEncoding.DecodeString(parts[1])
	token, tokenErr := strconv.ParseUint(parts[2], 10, 53)
	key, keyErr := strconv.ParseUint(parts[3], 10, 53)
	name = string(decoded)
	if errors.Join(nameErr, tokenErr, keyErr) != nil || token == 0 || key == 0 || !validName(name) ||
		FormatHandle(name, token, key) != s {
		return "", 0, 0, errHandle
	}
	return name, token, key, nil
}

// CheckNotHandle returns an error if a lock name is a handle, or ends with a slash and a handle, as after an SDK has
// added its namespace. Such a lock would be free, and its holder would work beside the claim of the reservation.
func CheckNotHandle(name string) error {
	last := name[strings.LastIndexByte(name, '/')+1:]
	if !strings.Contains(last, "mr1.") { // spares other names the allocations of parsing
		return nil
	}
	reserved, _, _, err := ParseHandle(last)
	if err != nil {
		return nil
	}
	return fmt.Errorf("name is the handle of a reservation of %q; claim the handle, or use the lock's name", reserved)
}

func validName(name string) bool {
	return name != "" && len(name) <= MaxNameBytes && utf8.ValidString(name) &&
		!strings.ContainsFunc(name, unicode.IsControl)
}
