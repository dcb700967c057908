package config

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected output in testdata")

// TestLoad runs the txtar cases in testdata. Each has optional node.yaml, env and set inputs, and the
// expected problems or effective configuration in want. Run with -rewrite to update them.
func TestLoad(t *testing.T) {
	cases, err := filepath.Glob(filepath.Join("testdata", "*.txt"))
	if err != nil || len(cases) == 0 {
		t.Fatal("no test cases", err)
	}
	for _, path := range cases {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			a, err := txtar.ParseFile(path)
			if err != nil {
				t.Fatal(err)
			}
			dir := t.TempDir()
			var s Sources
			want, at := "", -1
			for i, f := range a.Files {
				switch f.Name {
				case "env":
					s.Env = strings.Split(strings.TrimSpace(string(f.Data)), "\n")
				case "set":
					s.Set = strings.Split(strings.TrimSpace(string(f.Data)), "\n")
				case "want":
					want, at = string(f.Data), i
				default:
					if err := os.WriteFile(filepath.Join(dir, f.Name), f.Data, 0o600); err != nil {
						t.Fatal(err)
					}
					if f.Name == "node.yaml" {
						s.File = filepath.Join(dir, f.Name)
					}
				}
			}
			l, err := Load(s)
			var problems *Error
			var got string
			switch {
			case errors.As(err, &problems):
				got = err.Error() + "\n"
			case err != nil:
				t.Fatal(err)
			default:
				b, err := l.Print()
				if err != nil {
					t.Fatal(err)
				}
				got = string(b)
			}
			got = strings.ReplaceAll(got, dir+string(filepath.Separator), "")
			if *rewrite {
				if at < 0 {
					a.Files, at = append(a.Files, txtar.File{Name: "want"}), len(a.Files)
				}
				a.Files[at].Data = []byte(got)
				if err := os.WriteFile(path, txtar.Format(a), 0o644); err != nil {
					t.Fatal(err)
				}
				want = got
			}
			if got != want {
				t.Errorf("got:\n%s\nwant:\n%s", got, want)
			}
		})
	}
}

func TestLoadMissingFile(t *testing.T) {
	_, err := Load(Sources{File: filepath.Join(t.TempDir(), "none.yaml")})
	if !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}

// Load reads back the output of Write.
func TestWriteReadsBack(t *testing.T) {
	c := Default()
	c.Name, c.DataDir, c.ClusterKey, c.Region, c.Zone = "007", "/x", strings.Repeat("ab", 32), "eu", "a"
	c.Listen, c.Advertise, c.MetricsListen = "127.0.0.1:1", "10.0.0.1:1", "127.0.0.1:9"
	c.Gossip = Gossip{"127.0.0.1:2", "10.0.0.1:2", []string{"127.0.0.1:2", "[::1]:3"}}
	c.Gateway = Gateway{Enabled: true, GRPC: "127.0.0.1:4", HTTP: ""}
	c.Insecure = true
	c.Log, c.Limits = Log{"debug", "json"}, Limits{16, 1, 2}
	b, err := Write(c)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "c.yaml")
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
	l, err := Load(Sources{File: file})
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(l.Config, c) {
		t.Errorf("got %+v\nwant %+v", l.Config, c)
	}
}

// docs/reference/config.md must match settings.go.
func TestReferenceIsFresh(t *testing.T) {
	src, err := os.ReadFile("settings.go")
	if err != nil {
		t.Fatal(err)
	}
	want, err := Reference(src)
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "reference", "config.md"))
	if err != nil || string(got) != string(want) {
		t.Errorf("docs/reference/config.md is stale (%v); run go generate ./ops/internal/config", err)
	}
}

// The reference shows the default of a list, and puts no top-level setting under the heading of a section.
func TestReferenceContent(t *testing.T) {
	src, err := os.ReadFile("settings.go")
	if err != nil {
		t.Fatal(err)
	}
	text, err := Reference(src)
	if err != nil {
		t.Fatal(err)
	}
	if want := "Default: `" + Default().TLS.PeerNames[0] + "`"; !strings.Contains(string(text), want) {
		t.Errorf("the reference lacks %q for tls.peer_names", want)
	}
	prefix := ""
	for line := range strings.Lines(string(text)) {
		switch level, name, _ := strings.Cut(strings.TrimSpace(line), " "); {
		case level == "##":
			prefix = name + "."
		case level == "###" && !strings.HasPrefix(name, prefix):
			t.Errorf("%s is listed among the settings %s*", name, prefix)
		}
	}
}

// Errors do not repeat a secret that was put into the wrong place.
func TestErrorsShowNoSecret(t *testing.T) {
	key := strings.Repeat("0f", 32)
	for _, set := range [][]string{
		{"cluster_kye=" + key}, {"cluster_key=" + key + "0"}, {"cluster_key_file=" + key},
		{"tls.ca_file=a", "tls.key_file=k", "tls.cert_file=-----BEGIN PRIVATE KEY-----\n" + key},
	} {
		if _, err := Load(Sources{Set: set}); err == nil || strings.Contains(err.Error(), key) {
			t.Errorf("got %v, want an error without the secret", err)
		}
	}
}

func TestLeasePath(t *testing.T) {
	for value, want := range map[string]string{"": "/state/mortise/127.0.0.1:7422.json", "/a": "/a", "none": ""} {
		l, err := Load(Sources{Env: []string{"XDG_STATE_HOME=/state"}, Set: []string{
			"name=n1", "listen=127.0.0.1:7422", "cluster_key=" + strings.Repeat("01", 32), "lease_file=" + value,
		}})
		if err != nil {
			t.Fatal(err)
		}
		if l.LeasePath != want {
			t.Errorf("lease_file=%s: got %q, want %q", value, l.LeasePath, want)
		}
	}
}

func TestLeaseFileInDataDirectory(t *testing.T) {
	for path, valid := range map[string]bool{"/data/leases": false, "/a/../data/b/c": false, "/data-2/leases": true} {
		_, err := Load(Sources{Set: []string{
			"name=n1", "listen=127.0.0.1:7422", "cluster_key=" + strings.Repeat("01", 32),
			"data_dir=/data", "lease_file=" + path,
		}})
		if valid != (err == nil) {
			t.Errorf("lease_file=%s: got %v, want valid = %v", path, err, valid)
		}
	}
}

func TestNearest(t *testing.T) {
	for key, want := range map[string]string{
		"lisen": "listen", "gatway.grpc": "gateway.grpc", "Nmae": "name", "zzzzzzzz": "",
	} {
		if got := nearest(key, Paths()); got != want {
			t.Errorf("nearest to %q: %q, want %q", key, got, want)
		}
	}
}

func FuzzLoad(f *testing.F) {
	f.Add("name: a\ngossip: {join: [a, 1]}\n")
	f.Add("a: &x [*x]\n")
	f.Add("gateway: &g\n  seeds: *g\n")
	f.Fuzz(func(t *testing.T, text string) {
		file := filepath.Join(t.TempDir(), "c.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		// Load must not panic on any input.
		_, _ = Load(Sources{File: file})
	})
}
