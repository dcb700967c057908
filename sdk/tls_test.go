package mortise

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/pki"
)

func TestTLSFilesReload(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	files := TLSFiles{CA: filepath.Join(dir, "ca"), Cert: filepath.Join(dir, "crt"), Key: filepath.Join(dir, "key")}
	if _, err := Open(t.Context(), Config{Endpoints: oneGateway, TLSFiles: &files}); !errors.Is(err, ErrInvalid) {
		t.Errorf("missing files: got %v, want ErrInvalid", err)
	}
	// rotate writes the files of a new CA, and returns the configuration of a gateway under it.
	rotate := func() *tls.Config {
		ca, err := pki.NewCA("test", time.Hour)
		check(err)
		client, err := ca.IssueClient("alice", time.Hour)
		check(err)
		check(errors.Join(client.Write(files.Cert, files.Key), os.WriteFile(files.CA, ca.Cert, 0o600)))
		node, err := ca.IssueNode("n1", []string{"10.0.0.1"}, time.Hour)
		check(err)
		cert, err := node.TLS()
		check(err)
		return &tls.Config{
			Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"},
			ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool(),
		}
	}
	old := rotate()
	creds, err := newFileCredentials(files, slog.New(slog.DiscardHandler))
	check(err)
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer lis.Close()
	handshake := func(gateway *tls.Config, endpoint string) error {
		client, err := net.Dial("tcp", lis.Addr().String())
		check(err)
		defer client.Close()
		server, err := lis.Accept()
		check(err)
		defer server.Close()
		served := make(chan error, 1)
		go func() { served <- tls.Server(server, gateway).Handshake() }()
		_, _, err = creds.ClientHandshake(t.Context(), endpoint, client)
		return errors.Join(err, <-served)
	}
	check(handshake(old, "10.0.0.1:7420"))
	if handshake(old, "10.0.0.2:7420") == nil {
		t.Error("the certificate of another host was accepted")
	}
	next := rotate()
	check(handshake(next, "10.0.0.1:7420"))
	check(os.WriteFile(files.Key, nil, 0o600))
	check(handshake(next, "10.0.0.1:7420")) // with the last valid version
	if handshake(old, "10.0.0.1:7420") == nil {
		t.Error("the removed CA is still trusted")
	}
}
