package limit

import (
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestMostSpecificPatternApplies(t *testing.T) {
	var limits []*lockv1.LimitSetting
	for _, pattern := range []string{"a/*", "a/b*", "a/b", "a/x/members"} {
		limits = append(limits, &lockv1.LimitSetting{Pattern: pattern})
	}
	table := NewTable(limits)
	for pattern, want := range map[string]string{
		"a": "", "a/": "a/*", "a/b": "a/b", "a/bc": "a/b*", "a/c": "a/*", "b": "",
		"a/x/members": "a/x/members", "a/y/members": "", "a/p#pool-0123456789abcdef": "", "a/p#pool-1": "a/*",
		"*": "", "a*": "", "a/*": "a/*", "a/b*": "a/b*", "a/c*": "a/*",
	} {
		if got := table.Covering(pattern).GetPattern(); got != want {
			t.Errorf("%q is covered by %q, want %q", pattern, got, want)
		}
		if got := NewTable(nil).Covering(pattern); got != nil {
			t.Errorf("%q is covered by %v in an empty table", pattern, got)
		}
	}
}

func TestRules(t *testing.T) {
	for pattern, want := range map[string]string{
		"*": "", "gpu": "", "export/*": "", "": "1 to 512 bytes", strings.Repeat("x", 513): "1 to 512 bytes",
		"a/*/b": "at the end", "a**": "at the end", "*a": "at the end", "a\n*": "control", "\xff*": "UTF-8",
	} {
		if got := PatternRule(pattern); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("pattern %.20q: got %q, want %q", pattern, got, want)
		}
	}
	for permits, valid := range map[int64]bool{-1: false, 0: true, 1 << 20: true, 1<<20 + 1: false} {
		if got := PermitsRule(permits); (got == "") != valid {
			t.Errorf("%d permits: got %q", permits, got)
		}
	}
}
