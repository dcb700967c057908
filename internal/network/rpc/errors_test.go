package rpc

import (
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func TestCauseOfFailedConnection(t *testing.T) {
	for want, failure := range map[string]error{
		"connection refused":        os.NewSyscallError("connect", syscall.ECONNREFUSED),
		"no response in time":       os.ErrDeadlineExceeded,
		"the connection was closed": io.EOF,
	} {
		conn, err := grpc.NewClient("passthrough:///peer", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				return nil, &net.OpError{Op: "dial", Net: "tcp", Err: failure}
			}))
		if err != nil {
			t.Fatal(err)
		}
		err = conn.Invoke(t.Context(), "/Service/Method", nil, nil)
		conn.Close()
		if got := Cause(err); got != want {
			t.Errorf("Cause(%v) = %q, want %q", err, got, want)
		}
	}
}

func TestCauseKeepsExplanations(t *testing.T) {
	const expired = "x509: certificate has expired: current time is after 2020"
	for message, want := range map[string]string{
		"shard 3: no leader": "shard 3: no leader",
		`connection error: desc = "transport: authentication handshake failed: ` + expired + `"`: expired,
	} {
		if got := Cause(status.Error(codes.Unavailable, message)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
