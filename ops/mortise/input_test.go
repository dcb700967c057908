package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/pflag"
)

func TestEveryFlagAcceptsUsualSpellings(t *testing.T) {
	root := newRoot()
	for _, words := range append(subcommands(root), nil) {
		c, _, _ := root.Find(words)
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			kind, text, want := f.Value.Type(), " 010\r", "10"
			switch {
			case kind == "duration":
				text, want = "7d", "168h0m0s"
			case kind == "bool":
				text, want = "Yes", "true"
			case kind == "stringSlice":
				text, want = "a, b\r", "[a,b]"
			case !strings.HasPrefix(strings.TrimPrefix(kind, "u"), "int"):
				return
			}
			if err := f.Value.Set(text); err != nil || f.Value.String() != want {
				t.Errorf("%s --%s=%q: got %q, %v", c.CommandPath(), f.Name, text, f.Value, err)
			}
		})
	}
}

// noLocks is a gateway with no locks and no sessions.
type noLocks struct {
	lockv1.UnimplementedLockServiceServer
}

func (noLocks) List(context.Context, *lockv1.ListRequest) (*lockv1.ListResponse, error) {
	return &lockv1.ListResponse{}, nil
}

func (noLocks) ListSessions(context.Context, *lockv1.ListSessionsRequest) (*lockv1.ListSessionsResponse, error) {
	return &lockv1.ListSessionsResponse{}, nil
}

func TestTypedInput(t *testing.T) {
	t.Chdir(t.TempDir())
	endpoint := serve(t, noLocks{}, &fakeCluster{})[0]
	env := []string{endpoint + "\r", "MORTISE_TLS=No\r", "MORTISE_CA_FILE=\r"}
	const star = `a * in a prefix is not a wildcard; the prefix "a/" matches`
	for line, want := range map[string]string{
		"lock ls a/*":             star,
		"session ls --client a/*": star,
		"session show --prefix a/* " + strings.Repeat("a", 32):      star,
		"lock release --force --reason r --reserved-by team a/*":    star,
		"lock ls -o JSON --sort Age":                                `"locks"`,
		"lock ls --limit 1,000":                                     "--limit must be an integer without a fraction",
		"lock ls --request-timeout 1M":                              "M can mean months",
		"lock run --tier FAST --shared x -- true":                   "require the strict tier",
		"lock ls --cluster-id " + strings.Repeat("A", 32) + " -o x": "-o must be",
		"cert create-ca --dir=~/certs":                              `--dir has "~", which is not expanded`,
		"dev --nodes 0 --data=$DATA":                                `--data has "$DATA", which is not expanded`,
	} {
		s := run(t, env, strings.Fields(line)...)
		if got := fmt.Sprint(s.out, s.errs, s.err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", line, got, want)
		}
	}
}
