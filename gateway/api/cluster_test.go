package api

import (
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/proto/reason"
)

func TestCheckCluster(t *testing.T) {
	a, b := strings.Repeat("a", 32), strings.Repeat("b", 32)
	for _, tc := range []struct {
		id       string
		expected []string
		want     string
	}{
		{"", nil, ""},
		{a, []string{a, a}, ""},
		{"", []string{a}, reason.NoMap},
		{a, []string{a, b}, reason.WrongCluster},
		{a, []string{""}, reason.InvalidField},
		{"", []string{"eu"}, reason.InvalidField},
	} {
		if err := CheckCluster(tc.id, tc.expected); reason.FromError(err) != tc.want {
			t.Errorf("CheckCluster(%q, %q) = %v, want the reason %q", tc.id, tc.expected, err, tc.want)
		}
	}
}
