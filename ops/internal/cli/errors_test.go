package cli

import (
	"errors"
	"strings"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A client chooses a lock's name, and an admin may paste the hint into a shell.
func TestShowCommandQuotesTheName(t *testing.T) {
	for want, tier := range map[string]TierFlag{
		"mortise lock show 'x;id'": {}, "mortise lock show --tier fast 'x;id'": {Tier: mortise.Fast},
	} {
		if got := tier.ShowCommand("x;id"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestTLSHints(t *testing.T) {
	for message, want := range map[string]string{
		"error reading server preface: EOF":                       "--ca-file",
		"tls: x509: certificate signed by unknown authority":      "--ca-file",
		"tls: x509: certificate has expired or is not yet valid":  "create-node",
		"tls: x509: certificate is valid for a, not b":            "--server-name",
		"server preface: remote error: tls: expired certificate":  "create-client",
		"server preface: remote error: tls: certificate required": "--cert-file",
		"connection refused": "mortise dev",
	} {
		e := fromRPC(status.Error(codes.Unavailable, message), "cluster status", []string{DefaultEndpoint})
		if !strings.Contains(e.Next, want) {
			t.Errorf("%s: got the hint %q, want %q", message, e.Next, want)
		}
	}
}

// Each kind of rejection suggests a suitable next command.
func TestRejectionHints(t *testing.T) {
	gone := status.Error(codes.NotFound, "there is none")
	for op, want := range map[string]string{
		"session revoke": "mortise session ls", "shard transfer-leader": "mortise shard ls",
		"lock release x": "mortise lock ls",
	} {
		var e *Error
		if err := fromRPC(gone, op, []string{"h:1"}); !errors.As(err, &e) || e.Kind != NotFound || e.Next != want {
			t.Errorf("%s: got %v, want to try %s", op, err, want)
		}
	}
	var e *Error
	if err := fromRPC(status.Error(codes.InvalidArgument, "wrong"), "server init", []string{"h:1"}); !errors.As(err,
		&e) || e.Kind != Usage || e.Next != "mortise server init --help" {
		t.Errorf("got %v", err)
	}
}

// Optional flag values are joined with "=", except after "--".
func TestJoinOptionalValues(t *testing.T) {
	for line, want := range map[string]string{
		"node drain n2 --wait 5m --yes":    "node drain n2 --wait=5m --yes",
		"node drain --wait n2":             "node drain --wait n2",
		"operator ls -w 1s":                "operator ls -w=1s",
		"lock run x -- kubectl --watch 5s": "lock run x -- kubectl --watch 5s",
		"operator ls --watch":              "operator ls --watch",
	} {
		if got := strings.Join(JoinOptionalValues(strings.Fields(line)), " "); got != want {
			t.Errorf("%s: got %s", line, got)
		}
	}
}

// A blackhole route and a local firewall fail a dial with unusual errors, which must not pass for a gateway's response.
func TestUnusualDialErrors(t *testing.T) {
	const dial = `connection error: desc = "transport: Error while dialing: dial tcp 10.0.0.2:7420: connect: `
	for _, cause := range []string{"invalid argument", "operation not permitted"} {
		if got, want := SimplifyTransportError(dial+cause+`"`), "cannot connect: "+cause; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
