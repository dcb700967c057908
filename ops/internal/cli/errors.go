package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Kind classifies an Error. Package main maps each kind to an exit code.
type Kind int

// Kinds of failure.
const (
	// Failed: any other reason.
	Failed Kind = iota
	// Usage: the command line is wrong.
	Usage
	// NotFound: no such lock, session, shard, node, region, pin or pattern.
	NotFound
	// Unreachable: the cluster is unreachable or has no quorum.
	Unreachable
	// NotAcquired: the lock is busy, or the wait timed out. A non-zero Code overrides the exit code.
	NotAcquired
	// Denied: not permitted, or over a limit.
	Denied
	// BadConfig: the configuration is invalid.
	BadConfig
	// LockLost: the lock was lost while held.
	LockLost
	// NotStarted: lock run failed before it could start the user's command.
	NotStarted
	// CantExecute, NoCommand: the command is not executable, or was not found.
	CantExecute
	NoCommand
	// Degraded: a check such as cluster diagnose found a problem, or cluster status --wait timed out on one.
	Degraded
	// CommandStatus: lock run passes on the exit status of the user's command, in Code. Nothing is printed.
	CommandStatus
	// Interrupted: a signal cancelled the operation. Code is 128 plus the signal number.
	Interrupted
)

// Error is the error type of all commands.
type Error struct {
	Kind Kind
	// Code is set for CommandStatus and Interrupted, and for NotAcquired if the
	// user chose one.
	Code int
	Err  error
	// Next is the command or the step to try next.
	Next string
}

func (e *Error) Error() string {
	text := ""
	if e.Err != nil {
		text = e.Err.Error()
	}
	if e.Next != "" {
		text += "\n  try: " + e.Next
	}
	return text
}

func (e *Error) Unwrap() error { return e.Err }

func usagef(next, format string, args ...any) error {
	return &Error{Kind: Usage, Err: fmt.Errorf(format, args...), Next: next}
}

// sdkText formats an SDK error for display. It strips "mortise:" prefixes, because package main adds one, and
// a leading context error, because each command has its own wording for timeouts and interruptions.
func sdkText(err error) string {
	text := strings.ReplaceAll(": "+err.Error(), ": mortise: ", ": ")
	for _, cause := range []error{context.DeadlineExceeded, context.Canceled} {
		text = strings.TrimPrefix(text, ": "+cause.Error())
	}
	return strings.TrimPrefix(text, ": ")
}

// lostError reports a lost lock. event is what happened to it.
func lostError(name, event string, cause error, tier tierFlag) *Error {
	e := &Error{Kind: LockLost, Err: fmt.Errorf("lock %s %s: %s", name, event, lostText(cause))}
	if e.Next = tier.showCommand(name); errors.Is(cause, mortise.ErrDenied) {
		e.Next = credentialHint
	}
	return e
}

// lostText formats the reason and fencing token of a lost lock.
func lostText(err error) string {
	e, ok := errors.AsType[*mortise.LostError](err)
	if !ok {
		return sdkText(err)
	}
	if e.Cause != nil {
		return fmt.Sprintf("%s, token %d", sdkText(e.Cause), e.Token)
	}
	if e.Comment != "" {
		return fmt.Sprintf("%v (%s: %s), token %d", e.Reason, e.Actor, e.Comment, e.Token)
	}
	return fmt.Sprintf("%v, token %d", e.Reason, e.Token)
}

// rpcText returns a user-facing description of a gRPC error.
func rpcText(err error) string { return simplifyTransportError(status.Convert(err).Message()) }

// simplifyTransportError shortens a gRPC transport error to an actionable message, and returns other messages
// unchanged. It has to match on text because gRPC flattens transport errors into the status message.
func simplifyTransportError(text string) string {
	// Errors from broken streams include gRPC's status prefix.
	if i := strings.LastIndex(text, "rpc error: code = "); i >= 0 {
		_, text, _ = strings.Cut(text[i:], " desc = ")
	}
	switch {
	case strings.Contains(text, "connection refused"):
		return "connection refused"
	case strings.Contains(text, "server preface") && (strings.Contains(text, "closed network connection") ||
		strings.Contains(text, "deadline exceeded")):
		return timedOut // gRPC timed out waiting for the HTTP/2 preface
	case strings.Contains(text, "does not look like a TLS handshake"):
		return "the endpoint does not use TLS; omit the TLS flags and their environment variables"
	case strings.Contains(text, "x509: "):
		_, cause, _ := strings.Cut(strings.TrimSuffix(text, `"`), "x509: ")
		return "the gateway's certificate is not trusted (see --ca-file and --server-name): " + cause
	case strings.Contains(text, "remote error: tls: "):
		_, cause, _ := strings.Cut(strings.TrimSuffix(text, `"`), "remote error: tls: ")
		return "the gateway rejected the TLS handshake (see --cert-file): " + cause
	case strings.Contains(text, "server preface: EOF"), strings.Contains(text, "connection reset"):
		return closedByPeer
	case strings.Contains(text, "frame too large"), strings.Contains(text, "server preface"),
		strings.Contains(text, "missing selected ALPN"):
		return "not a gRPC server; is this the HTTP port? The default gRPC port is 7420"
	case strings.Contains(text, "no such host"), strings.Contains(text, "produced zero addresses"):
		return "no such host"
	case strings.Contains(text, "record lookup error"):
		return "DNS lookup failed"
	case strings.Contains(text, "no route to host"), strings.Contains(text, "network is unreachable"):
		return "host unreachable"
	case text == context.DeadlineExceeded.Error(), text == context.Canceled.Error(), text == "",
		strings.Contains(text, "while waiting for connections to become ready"), strings.Contains(text, "i/o timeout"):
		return timedOut
	case strings.Contains(text, "broken pipe"), strings.HasSuffix(text, "EOF"):
		return closedByPeer
	}
	return text
}

// isGatewayMessage reports whether a status message came from a gateway rather than from the gRPC transport.
func isGatewayMessage(text string) bool { return text != "" && simplifyTransportError(text) == text }

const (
	timedOut     = "timed out"
	closedByPeer = "connection closed by the peer; if the endpoint uses TLS, check --ca-file and --cert-file"
)

// noResponseError returns the error for endpoints that did not respond.
func noResponseError(op, at, cause string) error {
	return fmt.Errorf("%s: no response from %s: %s", op, at, cause)
}

// needsInit reports whether err comes from a node that belongs to no cluster yet.
func needsInit(err error) bool { return reason.FromError(err) == reason.NotInitialized }

func tokenNotCurrent(err error) bool { return reason.FromError(err) == reason.TokenNotCurrent }

// unavailableHint suggests the next command after every endpoint was unavailable.
func unavailableHint(err error, at string) string {
	if needsInit(err) {
		return "mortise server init --endpoints " + at
	}
	return "mortise cluster status --endpoints " + at
}

// rejectionHint suggests the next command after NotFound or InvalidArgument: the matching list command, or
// help.
func rejectionHint(op string, c codes.Code) string {
	words := strings.Fields(op)
	if len(words) < 2 {
		return "mortise help"
	}
	if words[0] == "lock" && c == codes.InvalidArgument {
		return "mortise help names"
	}
	if words[0] == "session" || words[0] == "shard" || c == codes.NotFound && words[0] != "server" {
		return "mortise " + words[0] + " ls"
	}
	return "mortise " + words[0] + " " + words[1] + " --help"
}

// fromRPC converts the gRPC error of operation op to an *Error with a kind and a suggested next step.
func fromRPC(err error, op string, endpoints []string) error {
	if err == nil {
		return nil
	}
	var cliErr *Error
	if errors.As(err, &cliErr) {
		return err
	}
	at := strings.Join(endpoints, ",")
	s, isStatus := status.FromError(err)
	if !isStatus {
		if errors.Is(err, context.DeadlineExceeded) {
			s = status.New(codes.DeadlineExceeded, timedOut)
		} else {
			return &Error{Kind: Failed, Err: fmt.Errorf("%s: %w", op, err)}
		}
	}
	e := &Error{
		Kind: Failed, Err: fmt.Errorf("%s: %s", op, s.Message()), Next: "mortise cluster status --endpoints " + at,
	}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded:
		e.Kind = Unreachable
		cause := rpcText(s.Err())
		e.Err, e.Next = noResponseError(op, at, cause), unavailableHint(err, at)
		if s.Code() == codes.Unavailable && isGatewayMessage(s.Message()) {
			e.Err = fmt.Errorf("%s: %s responded: %s", op, at, cause)
		}
		if strings.HasPrefix(op, "cluster status") && !needsInit(err) {
			e.Next = "pass another gateway in --endpoints, or start a local cluster with 'mortise dev'"
		}
	case codes.NotFound:
		e.Kind, e.Next = NotFound, rejectionHint(op, s.Code())
	case codes.Unauthenticated:
		e.Kind, e.Next = Denied, credentialHint
	case codes.PermissionDenied:
		e.Kind, e.Next = Denied, grantHint
	case codes.ResourceExhausted:
		e.Kind = Denied
	case codes.InvalidArgument:
		e.Kind = Usage
		e.Next = rejectionHint(op, s.Code())
	case codes.Aborted:
		if op == "server init" {
			e.Next = "mortise server init --help"
		}
	case codes.FailedPrecondition:
		if op == "server init" { // cluster status is useless before init
			e.Next = "rerun when all nodes are up"
		}
	case codes.Canceled:
		e.Kind = Interrupted
		e.Code = 130
	}
	if reason.FromError(err) == reason.WrongCluster {
		e.Next = wrongClusterHint
	}
	if reason.FromError(err) == reason.FastBackend { // its text resembles a failure to reach the gateway
		e.Err, e.Next = fmt.Errorf("%s: %s", op, s.Message()), fastBackendHint
	}
	if tokenNotCurrent(err) {
		words := strings.SplitN(op, " ", 3) // "lock", the verb and the name
		e.Next = tierFlag{}.showCommand(words[len(words)-1])
	}
	return e
}

const (
	credentialHint = "pass a valid credential with --cert-file and --key-file, or --auth-token-file"
	grantHint      = "ask an admin to grant the verb; see mortise help policy"
)

const fastBackendHint = "check that Redis primary, and the redis section of the gateway's configuration"

const wrongClusterHint = "set --endpoints to a gateway of the expected cluster"
