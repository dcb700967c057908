package main

import (
	"strings"
	"testing"
)

// Completion offers cluster objects, and file names only for arguments that take files.
func TestCompletion(t *testing.T) {
	env := serveFake(t, &fakeCluster{})
	const none, files, extensions = ":4", ":0", ":8"
	for line, want := range map[string]string{
		"lock show |inv":                      "inva " + none,
		"lock run |":                          "a " + none,
		"lock run x -- |":                     files,
		"shard transfer-leader 1 --to |":      "n1 n2 " + none,
		"shard transfer-leader |":             "0 1 " + none,
		"session revoke |":                    "7f2c910000000000000000000000beef payouts-17 " + none,
		"cluster status |":                    none,
		"server run --config |":               "yaml yml " + extensions,
		"lock show --endpoints 127.0.0.1:1 |": none,
	} {
		words, prefix, _ := strings.Cut(line, "|")
		s := run(t, env, append(append([]string{"__complete"}, strings.Fields(words)...), prefix)...)
		if got := strings.Join(strings.Fields(s.out), " "); s.err != nil || got != want {
			t.Errorf("%s: got %q, %v, want %q", line, got, s.err, want)
		}
	}
}
