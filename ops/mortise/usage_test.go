package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// runResult is the result of running a command line.
type runResult struct {
	out, errs string
	err       *cli.Error
}

// run executes a command line with empty stdin.
func run(t *testing.T, environ []string, args ...string) runResult {
	t.Helper()
	in, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	var out, errs bytes.Buffer
	err = execute(context.Background(), &cli.Env{In: in, Out: &out, Err: &errs, Environ: environ}, args)
	s := runResult{out: out.String(), errs: errs.String()}
	if err != nil && !errors.As(err, &s.err) {
		t.Fatalf("%v: the error has no kind: %v", args, err)
	}
	return s
}

// Usage errors are detected before any request and suggest a correction.
func TestWrongUsage(t *testing.T) {
	for _, c := range []struct {
		line string
		want string // part of the message
		next string // part of the suggested next step
	}{
		{"lok", `mortise has no command "lok"`, "mortise lock"},
		{"nod ls", `no command "nod"`, "mortise node"},
		{"lock rum x -- true", `mortise lock has no command "rum"`, "mortise lock run"},
		{"lock shwo x", `no command "shwo"`, "mortise lock show"},
		{"server ceck-config", `no command "ceck-config"`, "mortise server check-config"},
		{"frobnicate", `no command "frobnicate"`, "mortise --help"},
		{"shard frobnicate", `no command "frobnicate"`, "mortise shard --help"},
		{"lock show --frob x", "unknown flag: --frob", "mortise lock show --help"},
		{"node -o json", "mortise node requires a command", "mortise node --help"},
		{"-o json", "mortise requires a command", "mortise --help"},
		{"server --config n1.yaml", "mortise server requires a command", "mortise server --help"},
		{"node rm n1", `no command "rm"`, "mortise node decommission"},
		{"lock delete x", `no command "delete"`, "mortise lock release"},
		{"session remove x", `no command "remove"`, "mortise session revoke"},
		{"shard rm 1", `no command "rm"`, "mortise shard --help"},
		{"status", `no command "status"`, "mortise cluster status"},
		{"diagnose", `no command "diagnose"`, "mortise cluster diagnose"},
		{"drain n2", `no command "drain"`, "mortise node drain"},
		{"cluster status --wait 5", `--wait must be a duration such as 500ms, 30s or 1h30m, got "5"`, "status --help"},
		{"shard split 1 --wait 5y", `--wait must be a duration`, "mortise shard split --help"},
		{"node ls -w 5", `-w must be a duration`, "mortise node ls --help"},
		{"shard split 1 2 --wait", "got 2 arguments", "mortise shard split --help"},
		{"node drain --wait n1 n2", "got 2 arguments", "mortise node drain --help"},

		{"lock run", "1 to 1000 names, then --", "mortise lock run NAME -- COMMAND"},
		{"lock run x", "names, then --", "mortise lock run NAME -- COMMAND"},
		{"lock run x true", "names, then --", "mortise lock run x -- true"},
		{"lock run x ls -la", "flags after --", "mortise lock run x -- ls ..."},
		{"lock run --frob x -- true", "unknown flag: --frob", "mortise lock run"},
		{"lock run -- x y -- true", "only one name can follow a leading --", "mortise lock run NAME... -- COMMAND"},
		{"lock run -- true", "names, then --", "mortise lock run NAME -- COMMAND"},
		{"lock run x --", "names, then --", "mortise lock run NAME -- COMMAND"},
		{"lock hold", "takes one name", "mortise lock hold --help"},
		{"lock show", "takes one name", "mortise lock show --help"},
		{"lock show a b", "got 2", "mortise lock show --help"},
		{"lock ls a b", "at most one prefix", "mortise lock ls --help"},
		{"lock watch", "takes one name", "mortise lock watch --help"},
		{"session revoke --reason x", "one session ID", "mortise session revoke --help"},
		{"cluster status now", "takes no arguments", "mortise cluster status --help"},
		{"dev now", "takes no arguments", "mortise dev --help"},
		{"version now", "takes no arguments", "mortise version --help"},

		{"lock run --timeout 5 x -- true", "--timeout", "mortise lock run --help"},
		{"lock run --timeout soon x -- true", "--timeout", "mortise lock run --help"},
		{"lock run --timeout -1s x -- true", "--timeout must not be negative, got -1s", "--help"},
		{"lock run --ttl 500ms x -- true", "--ttl must be 1s to 10m, got 500ms", "--ttl 10s"},
		{"lock run --ttl 11m x -- true", "--ttl must be 1s to 10m, got 11m0s", "--ttl 10s"},
		{"lock run --ttl 0 x -- true", "--ttl must be 1s to 10m", "--ttl 10s"},
		{"lock run --grace -1s x -- true", "--grace must be between 0 and a quarter of --ttl", "--grace 2s"},
		{"lock run --grace 3s x -- true", "a quarter of --ttl (10s), got 3s", "--grace 2s"},
		{"lock run --max-hold -1s x -- true", "--max-hold must not be negative", "--help"},
		{"lock run --max-suspend 11m x -- true", "--max-suspend must be 0s to 10m0s", "--help"},
		{"lock run --max-suspend 1m --tier fast x -- true", "--max-suspend requires the strict tier", "--tier strict"},
		{"lock run --any a,b -- true", "--any takes each name as its own argument", "--help"},
		{"lock run --any a b sh -c true", "put the command and its flags after --", "--any NAME... -- COMMAND"},
		{"lock run --lock-delay -1s x -- true", "--lock-delay must not be negative, got -1s", "--help"},
		{"lock hold --lock-delay -1s x", "--lock-delay must not be negative, got -1s", "--help"},
		{"lock run --try --timeout 1s x -- true", "mutually exclusive", "--timeout 1s"},
		{"lock run -E 256 x -- true", "-E must be 0 to 255, got 256", "-E 75"},
		{"lock hold -E -1 x", "-E must be 0 to 255, got -1", "-E 75"},
		{"lock run --min-hold 169h x -- true", "--min-hold must be 0 to 168h, got 169h0m0s", "--min-hold 30s"},
		{"lock run --min-hold 1s --shared x -- true", "--min-hold requires an exclusive lock", "--min-hold 30s"},
		{"lock hold --value v --tier fast x", "--min-hold and --value require the strict tier", "--tier strict"},
		{"lock set-limit --reason r x 1048577", `LIMIT must be 0 to 1048576, got "1048577"`, "x LIMIT"},
		{"lock set-limit --reason r x -12", `LIMIT must be 0 to 1048576, got "-12"`, "NAME LIMIT"},
		{"lock set-limit --reason r x/*/y 1", `pattern "x/*/y" must be a lock's name, or a prefix`, "--help"},
		{"lock set-limit --reason r x/ 1", `write "x/*"`, "--help"},
		{"completion tcsh", `mortise completion has no command "tcsh"`, "mortise completion"},
		{"completion fihs", `no command "fihs"`, "mortise completion fish"},
		{"lock run --ttl 5 x -- true", `--ttl must be a duration such as 500ms, 30s or 1h30m, got "5"`,
			"mortise lock run --help"},
		{"lock ls --limit many", `--limit must be an integer, got "many"`, "mortise lock ls --help"},
		{"lock release --token abc x", `--token must be a non-negative integer, got "abc"`,
			"mortise lock release --help"},
		{"dev --grpc 0.0.0.0:7420", "--grpc must be a loopback address, got 0.0.0.0:7420",
			"mortise dev --grpc 127.0.0.1:7420"},
		{"dev --regions eu,eu", "--regions lists eu twice", "mortise dev --regions eu,us"},
		{
			"dev --regions e/u",
			`--regions must be names of 1 to 64 letters, digits, dots, underscores and hyphens, got "e/u"`,
			"mortise dev --regions eu,us",
		},
		{"dev --regions= ", "--regions must name at least one region", "mortise dev --regions eu,us"},
		{"dev --regions eu,us --nodes 1", "--nodes must be at least 3 with two regions",
			"mortise dev --nodes 3 --regions eu,us"},
		{"dev --regions eu,us --nodes 40", "80 nodes in total; the maximum is 64", "mortise dev --nodes 3"},
		{"dev --http host:7421", "--http must be a loopback address, got host:7421",
			"mortise dev --http 127.0.0.1:7421"},
		{"help nonsense", `mortise has no command "nonsense"`, "mortise --help"},
		{"help lock shwo", `no command "shwo"`, "mortise lock show"},
		{"server check-config", "--config is required", "mortise server check-config --config FILE"},
		{"lock run -E busy x -- true", "-E", "mortise lock run --help"},
		{"lock run --permits 2/ x -- true", "TAKE/OF", "--permits 1"},
		{"lock run --permits 3/2 x -- true", "1 <= TAKE <= OF", "--permits 1"},
		{"lock run --permits 0/2 x -- true", "1 <= TAKE <= OF", "--permits 1"},
		{"lock run --permits 1/10 --shared x -- true", "mutually exclusive", "--shared"},
		{"lock watch --interval 1ms x", "--interval must be at least 100ms, got 1ms", "--help"},
		{"lock ls --limit 0", "--limit must be at least 1, got 0", "--help"},
		{"lock ls --request-timeout 5", "--request-timeout", "mortise lock ls --help"},
		{"lock ls --request-timeout 0s", "--request-timeout must be positive, got 0s", "--request-timeout 10s"},
		{"lock show --request-timeout -1s x", "--request-timeout must be positive, got -1s", "--request-timeout 10s"},
		{"server init --request-timeout 0s", "--request-timeout must be positive, got 0s", "--request-timeout 10s"},
		{"lock ls -o yaml", `-o must be table or json, got "yaml"`, "-o json"},
		{"version -o xml", `-o must be table or json, got "xml"`, "-o json"},
		{"session ls --limit 0", "--limit must be 1 to 10000, got 0", "--help"},
		{"session ls --limit 10001", "--limit must be 1 to 10000, got 10001", "--help"},

		{"lock ls --endpoints localhost", `--endpoints must be host:port, separated by commas, got "localhost"`,
			"--endpoints 127.0.0.1:7420"},
		{"lock ls --endpoints 127.0.0.1:7420,:1", `got ":1"`, "--endpoints 127.0.0.1:7420"},
		{"lock ls --endpoints h:99999", `got "h:99999"`, "--endpoints 127.0.0.1:7420"},
		{"lock ls --endpoints=", "--endpoints is empty", "--endpoints 127.0.0.1:7420"},
		{"lock release x", "--force is required", "mortise lock release --force --reason TEXT NAME"},
		{"lock release --force x", "--reason is required", "mortise lock release --force --reason TEXT NAME"},
		{"session revoke 7f", "--reason is required", "mortise session revoke --reason TEXT ID"},
		{"session revoke --reason why 7f", `32 hexadecimal digits or a session token (s_...), got "7f"`,
			"mortise session ls"},
		{"session revoke --reason why s_AQ", "invalid session token", "mortise session ls"},
		{"session revoke --reason why 7f2c910000000000000000000000beef", "not a terminal", "--yes"},
		{"server init", "not a terminal", "--yes"},
		{"server init --yes --nodes 0", "--nodes must be 1, or at least 3, got 0", "mortise server init --nodes 3"},
		{"server init --yes --nodes 2", "--nodes must be 1, or at least 3, got 2", "mortise server init --nodes 3"},
		{"server init --yes --replicas 4", "--replicas must be 3 or 5", "mortise server init --replicas 3"},
		{"server init --yes --shards 0", "--shards must be 1 to 4096, got 0", "--help"},
		{"server init --yes --shards 4097", "--shards must be 1 to 4096, got 4097", "--help"},
		{"server init --yes --token-floor 4503599627370496", "--token-floor must be below 2^52", "mortise server init"},
		{"server init --nodes three", "--nodes", "mortise server init --help"},
		{"shard transfer-leader --to n2", "takes one shard ID", "mortise shard transfer-leader --help"},
		{"shard transfer-leader three --to n2", `the shard must be a number, got "three"`, "mortise shard ls"},
		{"shard transfer-leader 3", "--to is required", "mortise shard transfer-leader SHARD --to NODE"},
		{"dev --for-tests --demo", "cannot be combined with other flags", "mortise dev --for-tests"},
		{"dev --nodes 0", "--nodes must be 1, or 3 to 64, got 0", "mortise dev --nodes 3"},
		{"dev --nodes 2", "--nodes must be 1, or 3 to 64, got 2", "mortise dev --nodes 3"},
		{"dev --shards 0", "--shards must be 1 to 4096, got 0", "--help"},
		{"dev --grpc here", `--grpc must be host:port, got "here"`, "mortise dev --grpc"},
		{"dev --http 7421", `--http must be host:port, got "7421"`, "mortise dev --http"},
	} {
		t.Run(c.line, func(t *testing.T) {
			s := run(t, nil, strings.Fields(c.line)...)
			switch {
			case s.err == nil:
				t.Fatalf("no error; it printed %q", s.out)
			case s.err.Kind != cli.Usage:
				t.Errorf("kind %d: %v", s.err.Kind, s.err)
			case !strings.Contains(s.err.Err.Error(), c.want) || !strings.Contains(s.err.Next, c.next):
				t.Errorf("got %v\nwant %q, and to try %q", s.err, c.want, c.next)
			}
			if s.out != "" {
				t.Errorf("got stdout %q, want none", s.out)
			}
		})
	}
}

// Every group reports an unknown command, and not the flags that were meant for it.
func TestUnknownCommands(t *testing.T) {
	root := newRoot()
	for _, words := range append(subcommands(root), nil) {
		group, _, _ := root.Find(words)
		if !group.HasSubCommands() {
			continue
		}
		for line, want := range map[string]string{
			"frob -o json": `has no command "frob"`, "-o json frob": `has no command "frob"`,
			"frob --yes x": `has no command "frob"`, "frob --help": `has no command "frob"`,
			"--frob": "unknown flag: --frob",
		} {
			s := run(t, nil, slices.Concat(words, strings.Fields(line))...)
			if s.err == nil || s.err.Kind != cli.Usage || !strings.Contains(s.err.Error(), want) {
				t.Errorf("%s %s: got %v, want %q", group.CommandPath(), line, s.err, want)
			}
		}
	}
}

func TestEndpointsVariableIsChecked(t *testing.T) {
	s := run(t, []string{"MORTISE_ENDPOINTS=somewhere"}, "lock", "ls")
	if s.err == nil || s.err.Kind != cli.Usage || !strings.Contains(s.err.Error(), "MORTISE_ENDPOINTS") ||
		!strings.Contains(s.err.Error(), "somewhere") {
		t.Errorf("got %v", s.err)
	}
}

// Runtime errors carry the kind that selects their exit code.
func TestKindsOfFailure(t *testing.T) {
	nowhere := []string{"MORTISE_ENDPOINTS=127.0.0.1:1"}
	for line, want := range map[string]cli.Kind{
		"lock run x -- /no/such/command":         cli.NoCommand,
		"lock run x -- mortise-no-such-command":  cli.NoCommand,
		"lock run x -- /etc/passwd":              cli.CantExecute,
		"lock run --timeout 300ms x -- true":     cli.Unreachable,
		"lock show --request-timeout 300ms x":    cli.Unreachable,
		"cluster status --request-timeout 300ms": cli.Unreachable,
		"session revoke --yes --reason x --request-timeout 300ms 7f2c910000000000000000000000beef": cli.Unreachable,
		"server check-config --set mode=nod":                                      cli.BadConfig,
		"server check-config --set frob=1":                                        cli.BadConfig,
		"server check-config --config /no/such/file.yaml":                         cli.BadConfig,
		"server run --set mode=nod":                                               cli.BadConfig,
		"shard transfer-leader --yes --request-timeout 300ms 3 --to some-node":    cli.Unreachable,
		"lock release --force --reason x --yes --request-timeout 300ms invoice/7": cli.Unreachable,
	} {
		s := run(t, nowhere, strings.Fields(line)...)
		if s.err == nil || s.err.Kind != want {
			t.Errorf("%s: got %v, want kind %d", line, s.err, want)
		} else if want == cli.Unreachable && s.err.Next == "" {
			t.Errorf("%s: nothing to try next: %v", line, s.err)
		}
	}
}

func TestInsecureFlagHonorsItsValue(t *testing.T) {
	for flag, want := range map[string]string{"--insecure": "insecure: true", "--insecure=false": "insecure: false"} {
		env := []string{"MORTISE_CLUSTER_KEY=" + strings.Repeat("0123456789abcdef", 4)}
		r := run(t, env, "server", "print-config", "--set", "name=n1", flag)
		if !strings.Contains(r.out, want) {
			t.Errorf("%s: got %q (%v), want %q", flag, r.out, r.err, want)
		}
	}
}

// Only near misses of known environment variables cause a warning.
func TestMisspeltVariables(t *testing.T) {
	for variable, want := range map[string]string{
		"MORTISE_ENDPOINT":        "did you mean MORTISE_ENDPOINTS?",
		"MORTISE_CLUSTER_KYE":     "did you mean MORTISE_CLUSTER_KEY?",
		"MORTISE_LIMITS_SESSION":  "did you mean MORTISE_LIMITS_SESSIONS?",
		"MORTISE_ENDPOINTS":       "",
		"MORTISE_LIMITS_SESSIONS": "",
		"MORTISE_DEADLINE_FILE":   "",
		"MORTISE_TOKEN":           "",
		"MORTISE_LOCK":            "",
		"MORTISE_SEQUENCER":       "",
		"MORTGAGE_ENDPOINTS_LIST": "",
	} {
		s := run(t, []string{variable + "=127.0.0.1:1"}, "version", "-o", "xml")
		if got := s.errs; (want == "") != (got == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", variable, got, want)
		}
	}
}

func TestBenchRejectsInvalidFlags(t *testing.T) {
	for _, line := range []string{
		"fleet --clients 0", "fleet --processes 0", "fleet --locks -1", "fleet --in-flight 0", "fleet --rate -1",
		"fleet --max-pending 0", "fleet --ttl 1ms", "fleet --duration 0s", "fleet --name-bytes 513",
		"fleet --profile-dir main.go", "pairs --workers 0", "pairs --names -1", "pairs --warm-up -1s",
		"fleet --step -1s",
	} {
		args := strings.Fields("bench " + line)
		err := execute(t.Context(), &cli.Env{Out: io.Discard, Err: io.Discard}, args)
		e, ok := errors.AsType[*cli.Error](err)
		if !ok || e.Kind != cli.Usage || !strings.Contains(e.Error(), args[2]+" must") {
			t.Errorf("%s: got %v, want a usage error that names the flag", line, err)
		}
	}
}
