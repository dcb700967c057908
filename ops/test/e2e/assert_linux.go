package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// Must unwraps the result of a call that has to succeed.
func Must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// RequireMatch fails the test unless the text matches the regular expression.
func RequireMatch(t *testing.T, text, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(text) {
		t.Fatalf("no match for %s in:\n%s", pattern, text)
	}
}

// WantText returns an error unless got contains want.
func WantText(got, want string) error {
	if !strings.Contains(got, want) {
		return fmt.Errorf("got %q, want %q", got, want)
	}
	return nil
}
