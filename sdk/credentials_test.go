package mortise

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestBearerTokenRequiresTLSBeyondLoopback(t *testing.T) {
	for authority, sent := range map[string]bool{
		"127.0.0.1:7420": true, "[::1]:7420": true, "localhost:7420": true,
		"10.0.0.1:7420": false, "localhost.example.org:7420": false, "": false,
	} {
		md, err := BearerToken("t").GetRequestMetadata(t.Context(), "https://"+authority+"/mortise.lock.v1.LockService")
		if (md["authorization"] == "Bearer t") != sent {
			t.Errorf("plaintext to %q: %v, %v", authority, md, err)
		}
	}
}

func TestOpenRefusesTokenOverPlaintext(t *testing.T) {
	remote := []string{"127.0.0.1:1", "g1:1"}
	for name, tc := range map[string]struct {
		cfg     Config
		refused bool
	}{
		"plaintext": {Config{Endpoints: remote}, true},
		"http":      {Config{Endpoints: []string{"http://g1"}}, true},
		"https":     {Config{Endpoints: []string{"https://g1"}}, false},
		"loopback":  {Config{Endpoints: []string{"LOCALHOST:1", "[::1]:1"}}, false},
		"allowed":   {Config{Endpoints: remote, AllowPlaintextToken: true}, false},
		"TLS":       {Config{Endpoints: remote, TLS: new(tls.Config)}, false},
		"TLS files": {Config{Endpoints: remote, TLSFiles: new(TLSFiles)}, false},
	} {
		tc.cfg.Credentials = BearerToken("t")
		tc.cfg.lookup = func(context.Context, string) ([]string, error) { return nil, nil }
		c, err := Open(t.Context(), tc.cfg)
		if err == nil {
			c.Close(t.Context())
		}
		refused := errors.Is(err, ErrInvalid) && errors.Is(err, ErrDenied) &&
			strings.Contains(err.Error(), "AllowPlaintextToken")
		if refused != tc.refused || !refused && err != nil {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// DialOptions can add TLS, which only the connection shows.
func TestFirstCallRefusesTokenOverPlaintextWithDialOptions(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c := b.open(Config{Endpoints: oneGateway, Credentials: BearerToken("t")})
		if _, err := c.TryLock(t.Context(), "x"); !errors.Is(err, ErrDenied) {
			t.Errorf("got %v, want ErrDenied", err)
		}
	})
}

func TestBearerTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	c := BearerTokenFile(path).(BearerTokenFunc)
	if _, err := c(t.Context()); err == nil {
		t.Error("no error for a missing file")
	}
	for _, step := range []struct{ content, want string }{
		{"one\n", "one"}, {"", "one"}, {"\ufefftwo\r\n", "two"}, {"\xff\xfe3\x00", "3"}, {`"four"`, "3"},
	} {
		if err := os.WriteFile(path, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := c(t.Context()); got != step.want {
			t.Errorf("content %q: token %q, %v; want %q", step.content, got, err, step.want)
		}
	}
}

func TestBearerTokenFileWarnsOfLastToken(t *testing.T) {
	var log strings.Builder
	path := filepath.Join(t.TempDir(), "token")
	c := clientCredentials{PerRPCCredentials: BearerTokenFile(path), log: slog.New(slog.NewTextHandler(&log, nil))}
	for _, step := range []struct {
		content  string
		warnings int
	}{{"secret", 0}, {`"secret"`, 1}, {`"secret"`, 1}, {"secret", 1}, {`"secret"`, 2}} {
		if err := os.WriteFile(path, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := c.GetRequestMetadata(t.Context(), "https://localhost"); err != nil {
			t.Fatal(err)
		}
		if got := log.String(); strings.Count(got, "in quotes") != step.warnings || strings.Contains(got, "secret") {
			t.Fatalf("after %s: want %d warnings without the token, got %q", step.content, step.warnings, got)
		}
	}
}

func TestBearerTokenFileNamesTheCause(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for content, want := range map[string]string{
		`"secret"`: "in quotes", "Bearer secret": `"Bearer"`, "\n": "empty", strings.Repeat("secret", 1<<14): "64 KiB",
	} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := BearerTokenFile(path).GetRequestMetadata(t.Context(), "https://localhost")
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), path) ||
			strings.Contains(err.Error(), "secret") {
			t.Errorf("%.20q: got %v, want an error with %s", content, err, want)
		}
	}
}

func TestConfigFromEnvIgnoresSpacesAndCase(t *testing.T) {
	for name, value := range map[string]string{
		"ENDPOINTS": "a:1 b:1, c:1\r", "CLUSTER_ID": strings.Repeat("AB", 16) + "\r", "TLS": "on\r", "CA_FILE": "ca\r",
		"AUTH_TOKEN_FILE": "\r", "AUTH_TOKEN": "\ufefft\r",
	} {
		t.Setenv("MORTISE_"+name, value)
	}
	cfg, err := ConfigFromEnv()
	if err != nil || !slices.Equal(cfg.Endpoints, []string{"a:1", "b:1", "c:1"}) ||
		cfg.ClusterID != strings.Repeat("ab", 16) || cfg.TLSFiles.CA != "ca" {
		t.Fatalf("got %+v, %v", cfg, err)
	}
	md, err := cfg.Credentials.GetRequestMetadata(t.Context(), "https://localhost")
	if md["authorization"] != "Bearer t" {
		t.Errorf("got %v, %v", md, err)
	}
}
