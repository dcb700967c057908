package main

import (
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// A forced release of an unknown fencing token fails before the prompt and lists the current tokens.
func TestReleaseOfAnotherToken(t *testing.T) {
	s := run(t, serveFake(t, &fakeCluster{}),
		strings.Fields("lock release --force --reason x --token 5 --yes job/1")...)
	if s.err == nil || s.err.Kind != cli.NotFound || s.err.Next != "mortise lock show job/1" ||
		s.err.Err.Error() != "no hold of job/1 has token 5; current tokens: 1876543210987654, 1876543210987655" {
		t.Errorf("got %v", s.err)
	}
	if s.errs != "" {
		t.Errorf("got %q", s.errs)
	}
}

// A forced release names each hold by fencing token, so that a retry cannot release the next holder. A hold
// that has already ended is an error only if --token selected it.
func TestReleaseNamesTokens(t *testing.T) {
	f := &fakeCluster{}
	endpoint := serveFake(t, f)
	s := run(t, endpoint, strings.Fields("lock release --force --reason x --yes job/1")...)
	if s.err != nil || !strings.Contains(s.errs+s.out, "released 1 hold of job/1") {
		t.Errorf("got %v, output %q %q", s.err, s.out, s.errs)
	}
	if len(f.ended) != 2 || f.ended[0].GetToken() != 1876543210987654 || f.ended[1].GetToken() != 1876543210987655 {
		t.Errorf("got requests %v, want one per token", f.ended)
	}
	if s := run(t, endpoint,
		strings.Fields("lock release --force --reason x --yes --token 1876543210987654 job/1")...); s.err == nil ||
		s.err.Next != "mortise lock show job/1" {
		t.Errorf("releasing an ended hold: got %v, want an error that suggests lock show", s.err)
	}
}

// Only the server knows whether a token belongs to a holder that the description omits.
func TestReleaseOfAnOmittedHolder(t *testing.T) {
	for _, c := range []struct {
		flag  string
		token uint64
		want  string // empty for an error
	}{
		{"--token 5", 5, "held by the holder with token 5"},
		{"--token 1876543210987654", 1876543210987654, ""}, // the server has no such hold
		{"", 9, "and leave 24 more holds"},
	} {
		f := &fakeCluster{state: &lockv1.DescribeResponse{
			Name: "x", Holders: []*lockv1.Holder{{Client: "listed", Token: 9}}, HoldersOmitted: 24,
		}}
		s := run(t, serveFake(t, f), strings.Fields("lock release --force --reason r --yes x "+c.flag)...)
		if len(f.ended) != 1 || f.ended[0].GetToken() != c.token {
			t.Errorf("%q: got the requests %v, want one with token %d", c.flag, f.ended, c.token)
		}
		fails := c.want == ""
		if (s.err != nil) != fails || strings.Contains(s.errs, "released 1 hold of x") == fails ||
			!strings.Contains(s.errs, c.want) {
			t.Errorf("%q: got %v and %q, want %q", c.flag, s.err, s.errs, c.want)
		}
	}
}
