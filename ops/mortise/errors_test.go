package main

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// peer listens on a free loopback port and calls the handler for each connection.
func peer(t *testing.T, handle func(net.Conn)) string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lis.Close() })
	go func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				return
			}
			go handle(c)
		}
	}()
	return lis.Addr().String()
}

// If an endpoint is not a gateway, every command reports one readable error without gRPC internals.
func TestEndpointIsNotAGateway(t *testing.T) {
	web, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.NotFoundHandler()}
	go s.Serve(web)
	t.Cleanup(func() { s.Close() })
	for _, c := range []struct{ description, at, want string }{
		{"HTTP", web.Addr().String(), "is this the HTTP port?"},
		{"nothing", closed, "connection refused"},
		{"silence", peer(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }), "timed out"},
		{"closes", peer(t, func(c net.Conn) { c.Close() }), ""},
		{"TLS", peer(t, func(c net.Conn) {
			_, _ = c.Read(make([]byte, 8))
			_, _ = c.Write([]byte("\x15\x03\x01\x00\x02\x02\x46")) // an alert
			c.Close()
		}), ""},
	} {
		for _, line := range []string{
			"lock run --timeout 400ms x -- true", "lock hold --try --ttl 1s x", "lock show --request-timeout 400ms x",
			"cluster status --request-timeout 400ms", "server init --yes --request-timeout 400ms",
			"lock release --force --reason r --yes --request-timeout 400ms x",
		} {
			t.Run(c.description+": "+line, func(t *testing.T) {
				if strings.Contains(line, "--try") && testing.Short() {
					t.Skip("--try waits ten seconds for a response")
				}
				t.Parallel()
				args := line
				if c.want != "" && c.want != cli.TimedOut { // the failure must arrive before the timeout
					args = strings.ReplaceAll(line, "400ms", "5s")
				}
				s := run(t, []string{"MORTISE_ENDPOINTS=" + c.at}, strings.Fields(args)...)
				if s.err == nil || s.err.Kind != cli.Unreachable {
					t.Fatalf("got %v", s.err)
				}
				text := s.err.Err.Error()
				if !strings.Contains(text, "no response from "+c.at) || !strings.Contains(text, c.want) {
					t.Errorf("got %q, want %q", text, c.want)
				}
				if c.want != cli.TimedOut && strings.Contains(text, "may still take effect") {
					t.Errorf("got %q, but no request was sent", text)
				}
				checkNoRawErrors(t, text+s.errs)
				if strings.Count(text, c.at) > 1 {
					t.Errorf("the address appears twice in %q", text)
				}
			})
		}
	}
}

// checkNoRawErrors fails if text contains raw gRPC or context errors, or a repeated prefix.
func checkNoRawErrors(t *testing.T, text string) {
	t.Helper()
	for _, raw := range []string{
		"rpc error", "code =", "desc =", "context deadline", "context canceled", "mortise: mortise:", ": mortise:",
		"transport:", "connection error",
	} {
		if strings.Contains(text, raw) {
			t.Errorf("%q is in %q", raw, text)
		}
	}
}
