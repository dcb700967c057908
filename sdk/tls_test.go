package mortise

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/pki"
)

// selfSigned returns a certificate that serves as a CA, a gateway's certificate and a client's.
func selfSigned(t *testing.T, host net.IP) pki.Pair {
	public, private, keyErr := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{host}}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, private)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err := errors.Join(keyErr, certErr, err); err != nil {
		t.Fatal(err)
	}
	return pki.Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}),
	}
}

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
		pair := selfSigned(t, net.IPv4(10, 0, 0, 1))
		check(errors.Join(os.WriteFile(files.Cert, pair.Cert, 0o600), os.WriteFile(files.Key, pair.Key, 0o600),
			os.WriteFile(files.CA, pair.Cert, 0o600)))
		cert, chain, err := pair.Parse(time.Now())
		check(err)
		return &tls.Config{
			Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"},
			ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pki.NewPool(chain),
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

func TestTLSFilesWithByteOrderMarks(t *testing.T) {
	pair, dir := selfSigned(t, net.IPv4(10, 0, 0, 1)), t.TempDir()
	save := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	marked := func(text []byte) string { return "\ufeff" + strings.ReplaceAll(string(text), "\n", "\r\n") }
	wide := strings.Join(strings.Split(string(pair.Cert), ""), "\x00") + "\x00"
	files := TLSFiles{
		CA:   save("ca", marked(pair.Cert)+"# caf\xe9\n"+marked(pair.Cert)),
		Cert: save("crt", "\xff\xfe"+wide),
		Key:  save("key", marked(pair.Key)),
	}
	if _, err := files.Load(); err != nil {
		t.Error(err)
	}
	if _, err := (TLSFiles{CA: save("ca", wide)}).Load(); err == nil || !strings.Contains(err.Error(), "UTF-16") {
		t.Errorf("UTF-16 without a mark: got %v", err)
	}
}
