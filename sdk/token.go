package mortise

import (
	"database/sql/driver"
	"fmt"
	"strconv"
)

// Token is a fencing token. Each grant's token is greater than all earlier tokens of the same lock name,
// though not consecutive. Tokens range from 1 to 2^53-1, so a float64 represents them exactly. The tokens of
// [Fast] grants are random and must not be used for fencing.
type Token int64

// Value implements [driver.Valuer]. It returns an int64, suitable for a BIGINT column.
func (t Token) Value() (driver.Value, error) { return int64(t), nil }

// MarshalText encodes the token in decimal.
func (t Token) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(t), 10), nil }

// UnmarshalText decodes a decimal token. It returns [ErrInvalid] unless the value is from 1 to 2^53-1.
func (t *Token) UnmarshalText(b []byte) error {
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil || n <= 0 || n >= 1<<53 {
		return fmt.Errorf("%w: token must be 1 to 2^53-1 (got %q)", ErrInvalid, b)
	}
	*t = Token(n)
	return nil
}

// MarshalJSON writes the token as a number, as the HTTP API does.
func (t Token) MarshalJSON() ([]byte, error) { return t.MarshalText() }

// UnmarshalJSON reads a number, or a decimal string as in protobuf's JSON. It accepts 0, which the
// HTTP API returns for a lock that was not granted; null leaves t unchanged.
func (t *Token) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	if len(b) >= 2 && b[0] == '"' {
		b = b[1 : len(b)-1]
	}
	if string(b) == "0" {
		*t = 0
		return nil
	}
	return t.UnmarshalText(b)
}
