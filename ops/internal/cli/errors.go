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

// Kind says what kind of failure an error is. The main program has one exit
// code per kind.
type Kind int

// Kinds of failure.
const (
	// Failed: any other reason.
	Failed Kind = iota
	// Usage: the command line is wrong.
	Usage
	// NotFound: no such lock, session, shard, node, region or pin.
	NotFound
	// Unreachable: the cluster can't be reached or has no quorum.
	Unreachable
	// NotAcquired: the lock is busy, or the wait ran out. Code may say which
	// exit code the user wants for it.
	NotAcquired
	// Denied: not permitted, or over a limit.
	Denied
	// BadConfig: the configuration is invalid.
	BadConfig
	// LockLost: the lock was lost while it was needed.
	LockLost
	// NotStarted: mortise failed before it could start the command.
	NotStarted
	// CantExecute, NoCommand: the command can't be executed, or was not found.
	CantExecute
	NoCommand
	// Degraded: the cluster serves, but was waited for to be healthy.
	Degraded
	// CommandStatus: the command's own status, in Code; nothing is printed.
	CommandStatus
	// Interrupted: a signal ended the command before it had begun; Code is 128
	// plus its number.
	Interrupted
)

// Error is what commands return.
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

// sdkText is an error of the SDK without the prefix that the main program puts
// in front of everything, and without the reason why the caller's context ended,
// which each command says in its own words.
func sdkText(err error) string {
	text := strings.ReplaceAll(": "+err.Error(), ": mortise: ", ": ")
	for _, why := range []error{context.DeadlineExceeded, context.Canceled} {
		text = strings.TrimPrefix(text, ": "+why.Error())
	}
	return strings.TrimPrefix(text, ": ")
}

// lostText says why a lock was lost, for a message that says already that it was.
func lostText(err error) string {
	e, ok := errors.AsType[*mortise.LostError](err)
	if !ok {
		return sdkText(err)
	}
	if e.Why != "" {
		return fmt.Sprintf("%v (%s: %s), token %d", e.Reason, e.By, e.Why, e.Token)
	}
	return fmt.Sprintf("%v, token %d", e.Reason, e.Token)
}

// rpcText says in words what gRPC reports of connections.
func rpcText(err error) string { return words(status.Convert(err).Message()) }

// words turns what gRPC says of connections, which is written for programmers,
// into what a user can act upon; other texts stay as they are.
func words(text string) string {
	// Those of a stream that broke come as a whole, with gRPC's own prefix.
	if i := strings.LastIndex(text, "rpc error: code = "); i >= 0 {
		_, text, _ = strings.Cut(text[i:], " desc = ")
	}
	switch {
	case strings.Contains(text, "connection refused"):
		return "nothing listens there"
	case strings.Contains(text, "server preface") && (strings.Contains(text, "closed network connection") || strings.Contains(text, "deadline exceeded")):
		return inTime // gRPC gave the connection up before anything came
	case strings.Contains(text, "frame too large"), strings.Contains(text, "server preface"):
		return "it does not speak gRPC; is this the HTTP port? gRPC is on 7420 unless configured otherwise"
	case strings.Contains(text, "no such host"), strings.Contains(text, "produced zero addresses"):
		return "no such host"
	case strings.Contains(text, "record lookup error"):
		return "the DNS lookup failed"
	case strings.Contains(text, "no route to host"), strings.Contains(text, "network is unreachable"):
		return "the host can't be reached"
	case text == context.DeadlineExceeded.Error(), text == context.Canceled.Error(), text == "",
		strings.Contains(text, "while waiting for connections to become ready"), strings.Contains(text, "i/o timeout"):
		return inTime
	case strings.Contains(text, "connection reset"), strings.Contains(text, "broken pipe"), strings.HasSuffix(text, "EOF"):
		return "it closes connections; gRPC without TLS is what is spoken here"
	}
	return text
}

// saidByGateway tells the words of a gateway that can't serve from what gRPC says
// of a connection.
func saidByGateway(text string) bool { return text != "" && words(text) == text }

const inTime = "no answer in time"

// noAnswer says that nobody at the addresses answered, and why in words.
func noAnswer(doing, at, why string) error {
	if why == inTime {
		return fmt.Errorf("%s: no answer from %s in time", doing, at)
	}
	return fmt.Errorf("%s: no answer from %s: %s", doing, at, why)
}

// needsInit reports whether err comes from a node that belongs to no cluster yet.
func needsInit(err error) bool { return reason.FromError(err) == reason.NotInitialized }

func tokenNotCurrent(err error) bool { return reason.FromError(err) == reason.TokenNotCurrent }

// afterNoAnswer is what to try after a call that nobody could serve.
func afterNoAnswer(err error, at string) string {
	if needsInit(err) {
		return "mortise server init --endpoints " + at
	}
	return "mortise cluster status --endpoints " + at
}

// afterRejection is what to try after a call that named something that is not
// there, or was wrong in itself: the list of what there is, else the help.
func afterRejection(doing string, c codes.Code) string {
	words := strings.Fields(doing)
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

// fromRPC turns the answer of a gateway into an error of ours. doing says what
// was tried.
func fromRPC(err error, doing string, endpoints []string) error {
	if err == nil {
		return nil
	}
	var own *Error
	if errors.As(err, &own) {
		return err
	}
	at := strings.Join(endpoints, ",")
	s, isStatus := status.FromError(err)
	if !isStatus {
		if errors.Is(err, context.DeadlineExceeded) {
			s = status.New(codes.DeadlineExceeded, inTime)
		} else {
			return &Error{Kind: Failed, Err: fmt.Errorf("%s: %w", doing, err)}
		}
	}
	e := &Error{Kind: Failed, Err: fmt.Errorf("%s: %s", doing, s.Message()), Next: "mortise cluster status --endpoints " + at}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded:
		e.Kind = Unreachable
		why := rpcText(s.Err())
		e.Err, e.Next = noAnswer(doing, at, why), afterNoAnswer(err, at)
		if s.Code() == codes.Unavailable && saidByGateway(s.Message()) {
			e.Err = fmt.Errorf("%s: %s answers: %s", doing, at, why)
		}
		if strings.HasPrefix(doing, "cluster status") && !needsInit(err) {
			e.Next = "mortise cluster status --endpoints with another gateway, or start one: mortise dev"
		}
	case codes.NotFound:
		e.Kind, e.Next = NotFound, afterRejection(doing, s.Code())
	case codes.PermissionDenied, codes.Unauthenticated, codes.ResourceExhausted:
		e.Kind = Denied
	case codes.InvalidArgument:
		e.Kind = Usage
		e.Next = afterRejection(doing, s.Code())
	case codes.FailedPrecondition:
		if doing == "server init" { // a status would only ask for an init
			e.Next = "the same again, when all nodes run"
		}
	case codes.Canceled:
		e.Kind = Interrupted
		e.Code = 130
	}
	if reason.FromError(err) == reason.WrongCluster {
		e.Next = afterWrongCluster
	}
	if tokenNotCurrent(err) {
		e.Next = "mortise lock show " + doing[strings.LastIndex(doing, " ")+1:]
	}
	return e
}

const afterWrongCluster = "the same with --endpoints of the expected cluster"
