package mortise

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Only io.EOF, wrapped or not, is a clean end of a stream. An error with the same text is not.
func TestFailureOf(t *testing.T) {
	for _, err := range []error{nil, io.EOF, fmt.Errorf("receive: %w", io.EOF)} {
		if f := failureOf(err); f != nil {
			t.Errorf("%v: %v", err, f)
		}
	}
	for _, c := range []struct {
		err  error
		code codes.Code
	}{
		{errors.New("EOF"), codes.Unknown},
		{io.ErrUnexpectedEOF, codes.Unknown},
		{status.Error(codes.Unavailable, "EOF"), codes.Unavailable},
	} {
		if f := failureOf(c.err); f == nil || codes.Code(f.Code) != c.code {
			t.Errorf("%v: %v", c.err, f)
		}
	}
}
