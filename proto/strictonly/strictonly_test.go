package strictonly

import (
	"regexp"
	"strings"
	"testing"
)

// words returns all strings of up to n bytes from the alphabet.
func words(alphabet string, n int) []string {
	all := []string{""}
	for i := 0; len(all[i]) < n; i++ {
		for _, c := range alphabet {
			all = append(all, all[i]+string(c))
		}
	}
	return all
}

func TestMatchAgreesWithRegexp(t *testing.T) {
	names := words("a/", 6)
	for _, pattern := range words("a/*", 5) {
		re := regexp.MustCompile("^" + strings.ReplaceAll(pattern, "*", ".*") + "$")
		for _, name := range names {
			if got, want := Match(pattern, name), re.MatchString(name); got != want {
				t.Fatalf("Match(%q, %q) = %t, want %t", pattern, name, got, want)
			}
		}
	}
}
