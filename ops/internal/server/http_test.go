package server

import (
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

func TestMissingBodyDoesNotHoldConnection(t *testing.T) {
	at, err := loopback.Addrs(1)
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{log: slog.New(slog.DiscardHandler), served: make(chan error, 1)}
	if err := s.serveHTTP("metrics_listen", at[0], nil, 4, nil, s.probeHandler()); err != nil {
		t.Fatal(err)
	}
	defer s.closeHTTP()
	for _, header := range []string{"Content-Length: 10", "Transfer-Encoding: chunked"} {
		c, err := net.Dial("tcp", at[0])
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(30 * time.Second))
		io.WriteString(c, "GET /livez HTTP/1.1\r\nHost: localhost\r\n"+header+"\r\n\r\n")
		if response, err := io.ReadAll(c); err != nil || !strings.Contains(string(response), "200 OK") {
			t.Fatalf("%s: response %q, error %v", header, response, err)
		}
	}
}
