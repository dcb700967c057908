package mortise

import (
	"os"
	"path/filepath"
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

func TestBearerTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	c := BearerTokenFile(path).(BearerTokenFunc)
	if _, err := c(t.Context()); err == nil {
		t.Error("no error for a missing file")
	}
	for _, step := range []struct{ content, want string }{{"one\n", "one"}, {"", "one"}, {"two", "two"}} {
		if err := os.WriteFile(path, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := c(t.Context()); got != step.want {
			t.Errorf("content %q: token %q, %v; want %q", step.content, got, err, step.want)
		}
	}
}
