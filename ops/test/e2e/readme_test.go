package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// block is a fenced code block of a Markdown document.
type block struct {
	kind, text string
	pos        string // file:line
}

// codeBlocks returns the blocks of a document that are in one of the given languages.
func codeBlocks(t *testing.T, doc string, kinds ...string) []block {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(repository, doc))
	if err != nil {
		t.Fatal(err)
	}
	var out []block
	inside, n := false, 0
	for line := range strings.Lines(string(b)) {
		n++
		if kind, fence := strings.CutPrefix(strings.TrimSpace(line), "```"); fence {
			if inside = !inside; inside {
				out = append(out, block{kind: kind, pos: fmt.Sprintf("%s:%d", doc, n)})
			}
			continue
		}
		if inside {
			out[len(out)-1].text += line
		}
	}
	out = slices.DeleteFunc(out, func(b block) bool { return !slices.Contains(kinds, b.kind) })
	if len(out) == 0 {
		t.Fatalf("%s has no code blocks in %v", doc, kinds)
	}
	return out
}

// TestReadme runs the examples of the README and the user guides in order, substituting only addresses and paths.
// The output of a shell block must match the JSON block that follows it, except for values that vary between runs.
func TestReadme(t *testing.T) {
	dev := shared.use(t)
	if dev.startTime > time.Minute {
		t.Errorf("mortise dev was ready after %v, want at most a minute", dev.startTime)
	}
	figure(t, "mortise dev was ready after %v", dev.startTime.Round(time.Millisecond))
	tmp := t.TempDir()
	here := strings.NewReplacer("127.0.0.1:7421", dev.http, "127.0.0.1:7420", dev.grpc,
		"/tmp/mortise-", tmp+"/mortise-", "bin/mortise", cluster.Binary)
	blocks := slices.Concat(
		codeBlocks(t, "README.md", "sh", "json", "go"),
		codeBlocks(t, "docs/http-api.md", "sh", "json"),
		codeBlocks(t, "docs/cli.md", "sh"),
		codeBlocks(t, "docs/fencing.md", "go"), // the tests of sdk/fence run its other examples
	)
	script := "set -euo pipefail\n"
	var curls []block       // for each shell block, the expected JSON block, if any
	about := map[int]bool{} // shell blocks that use the lock whose fencing tokens are compared
	for i, b := range blocks {
		if b.kind != "sh" {
			continue
		}
		want := block{pos: b.pos}
		if i+1 < len(blocks) && blocks[i+1].kind == "json" {
			want = blocks[i+1]
		}
		about[len(curls)] = strings.Contains(b.text, `"name":"invoice/INV-55102"`)
		curls = append(curls, want)
		script += here.Replace(b.text) + "echo; echo ==end-of-block==\n"
	}
	cmd := exec.Command("bash", "-c", script)
	cmd.Env = append(os.Environ(), dev.env()...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil {
		t.Errorf("the documented commands failed: %v\n%s", err, errs.String())
	}
	outputs := strings.Split(out.String(), "==end-of-block==\n")
	var tokens []uint64
	for i, want := range curls {
		if i >= len(outputs)-1 {
			t.Fatalf("%s: the shell block did not finish; output so far:\n%s", want.pos, out.String())
		}
		if want.kind != "json" {
			continue
		}
		got, err := parseJSON(outputs[i])
		if err != nil {
			t.Errorf("%s: output is not JSON: %v\n%s", want.pos, err, outputs[i])
			continue
		}
		documented, err := parseJSON(want.text)
		if err != nil {
			t.Fatalf("%s: %v", want.pos, err)
		}
		if diff := diffJSON("", documented, got); diff != "" {
			t.Errorf("%s: %s\ndocumented: %sgot: %s", want.pos, diff, want.text, outputs[i])
		}
		if o, ok := got.(map[string]any); ok && o["granted"] == true && about[i] {
			n, _ := o["token"].(json.Number).Int64()
			tokens = append(tokens, uint64(n))
		}
	}
	// Acquire the same lock again to check that its fencing token increases.
	_, o := call(t, dev.http, "Acquire", object{
		"session_id": dev.session(t, "again"), "name": "invoice/INV-55102", "wait_ms": 2000,
	})
	tokens = append(tokens, o.number(t, "token"))
	if len(tokens) < 2 || !slices.IsSorted(tokens) || len(slices.Compact(slices.Clone(tokens))) != len(tokens) {
		t.Errorf("tokens of the README's lock: %v, must rise", tokens)
	}
	call(t, dev.http, "Release", object{"name": "invoice/INV-55102", "token": o.number(t, "token")})

	for _, b := range blocks {
		if b.kind != "go" {
			continue
		}
		file := filepath.Join(tmp, "main.go")
		if err := os.WriteFile(file, []byte(here.Replace(b.text)), 0o600); err != nil {
			t.Fatal(err)
		}
		run := exec.Command("go", "run", file)
		run.Dir = repository
		if out, err := run.CombinedOutput(); err != nil || !strings.Contains(string(out), "protected: true") {
			t.Errorf("%s: the Go program failed: %v\n%s", b.pos, err, out)
		}
	}
}

// TestReadmeSecureCluster runs the README's commands for a secure cluster, on loopback addresses of its own, and signs
// in to the console as a browser does.
func TestReadmeSecureCluster(t *testing.T) {
	parallelUnlessLong(t)
	b, checkout := codeBlocks(t, "README.md", "bash")[0], filepath.Join(t.TempDir(), "mortise")
	if err := errors.Join(os.MkdirAll(checkout+"/bin", 0o700),
		os.Symlink(cluster.Binary, checkout+"/bin/mortise")); err != nil {
		t.Fatal(err)
	}
	prefix := fmt.Sprintf("127.%d.%d.1", 1+os.Getpid()>>8%250, os.Getpid()%256)
	// The shell stops the nodes when its stdin is closed.
	cmd := exec.Command("bash", "-euc", "umask 022; trap 'kill $(jobs -p); wait' EXIT\n"+
		strings.ReplaceAll(b.text, "127.0.0.1", prefix)+"cat")
	cmd.Dir = checkout
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	shell := cluster.StartProcess(t, b.pos, cmd)
	defer func() {
		stdin.Close()
		<-shell.Done
	}()
	const tokenLine = `(?m)^mortise_\w+\n`
	token := strings.TrimSpace(regexp.MustCompile(tokenLine).FindString(shell.WaitLog(t, tokenLine, 2*time.Minute)))
	for _, file := range must(filepath.Glob(filepath.Join(checkout, "../my-cluster/certs/*")))(t) {
		if mode := must(os.Stat(file))(t).Mode(); filepath.Ext(file) != ".crt" && mode != 0o600 {
			t.Errorf("the secret %s has mode %v", file, mode)
		}
	}

	config, err := (&mortise.TLSFiles{CA: filepath.Join(checkout, "../my-cluster/certs/ca.crt")}).Load()
	if err != nil {
		t.Fatal(err)
	}
	jar, _ := cookiejar.New(nil)
	browser := http.Client{Jar: jar, Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: config}}
	defer browser.CloseIdleConnections()
	landsOn := func(r *http.Response, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		return fmt.Sprint(r.StatusCode, " ", r.Request.URL.Path)
	}
	console := "https://" + prefix + "1:7421/ui/"
	if got := landsOn(browser.Get(console)); got != "200 /ui/sign-in" {
		t.Errorf("without a credential: %s", got)
	}
	if got := landsOn(browser.PostForm(console+"sign-in", url.Values{"token": {token}})); got != "200 /ui/" {
		t.Errorf("after signing in: %s", got)
	}
}

// TestDocumentedConfig creates the credentials and validates the node configuration as in the operations guide.
func TestDocumentedConfig(t *testing.T) {
	b, dir := codeBlocks(t, "docs/operations.md", "yaml")[0], t.TempDir()
	script := codeBlocks(t, "docs/operations.md", "sh")[0]
	create := exec.Command("bash", "-ec", strings.ReplaceAll(script.text, "mortise ", cluster.Binary+" "))
	create.Dir = dir
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script.pos, err, out)
	}
	config := strings.NewReplacer("/etc/mortise", filepath.Join(dir, "certs"), "/var/lib", dir).Replace(b.text)
	if err := os.WriteFile(filepath.Join(dir, "n1.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	check := exec.Command(cluster.Binary, "server", "check-config", "--config", filepath.Join(dir, "n1.yaml"))
	if out, err := check.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", b.pos, err, out)
	}
}

func parseJSON(text string) (any, error) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	var v any
	err := d.Decode(&v)
	return v, err
}

// varying lists the JSON fields whose values differ between runs.
var varying = []string{"session_id", "session", "token", "lease_until_ms", "lease_for_ms", "held_for_ms", "message",
	"version", "checksum"}

// diffJSON compares two JSON values: the same fields, types and lengths, and the
// same values except in fields that vary. It returns the first difference.
func diffJSON(at string, want, got any) string {
	switch w := want.(type) {
	case map[string]any:
		g, ok := got.(map[string]any)
		if !ok {
			return fmt.Sprintf("%s is not an object", at)
		}
		wk, gk := slices.Sorted(maps.Keys(w)), slices.Sorted(maps.Keys(g))
		if !slices.Equal(wk, gk) {
			return fmt.Sprintf("%s has fields %v, want %v", at, gk, wk)
		}
		for _, k := range wk {
			if slices.Contains(varying, k) && fmt.Sprintf("%T", w[k]) == fmt.Sprintf("%T", g[k]) {
				continue
			}
			if d := diffJSON(at+"."+k, w[k], g[k]); d != "" {
				return d
			}
		}
	case []any:
		g, ok := got.([]any)
		if !ok || len(g) != len(w) {
			return fmt.Sprintf("%s is %v, want a list of %d", at, got, len(w))
		}
		for i := range w {
			if d := diffJSON(fmt.Sprintf("%s[%d]", at, i), w[i], g[i]); d != "" {
				return d
			}
		}
	default:
		if want != got {
			return fmt.Sprintf("%s is %v, want %v", at, got, want)
		}
	}
	return ""
}

// TestDemo runs the program behind `make demo` with a short pause. The demo verifies its own outcome.
func TestDemo(t *testing.T) {
	demo := exec.Command("go", "run", "./ops/demo", "--binary", cluster.Binary, "--ttl", "2s", "--freeze", "4s")
	demo.Dir = repository
	out, err := demo.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "paid once, by B") {
		t.Errorf("the demo failed: %v\n%s", err, out)
	}
}
