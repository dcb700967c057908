//go:build system

package guides

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
)

// block is a fenced code block of a Markdown document.
type block struct {
	kind, text string
	pos        string // file:line
	section    string // the title of the last heading of level 2
}

// codeBlocks returns the blocks of a document that are in one of the given languages.
func codeBlocks(t *testing.T, doc string, kinds ...string) []block {
	t.Helper()
	blocks := findBlocks(t, doc, kinds...)
	if len(blocks) == 0 {
		t.Fatalf("%s has no code blocks in %v", doc, kinds)
	}
	return blocks
}

// findBlocks is codeBlocks for a document that may have none.
func findBlocks(t *testing.T, doc string, kinds ...string) []block {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(e2e.Repository, doc))
	if err != nil {
		t.Fatal(err)
	}
	var out []block
	inside, n, section := false, 0, ""
	for line := range strings.Lines(string(b)) {
		n++
		if kind, fence := strings.CutPrefix(strings.TrimSpace(line), "```"); fence {
			if inside = !inside; inside {
				out = append(out, block{kind: kind, pos: fmt.Sprintf("%s:%d", doc, n), section: section})
			}
			continue
		}
		if inside {
			out[len(out)-1].text += line
		} else if title, ok := strings.CutPrefix(line, "## "); ok {
			section = strings.TrimSpace(title)
		}
	}
	return slices.DeleteFunc(out, func(b block) bool { return !slices.Contains(kinds, b.kind) })
}

var _ = sample.Add(TestReadme)

// TestReadme runs the examples of the README and the user guides in order, substituting only addresses and paths.
// The output of a shell block must match the JSON or text block that follows it, except for values that vary between
// runs. The quick start's programs in the other languages are run by the tests of their guides.
func TestReadme(t *testing.T) {
	dev := e2e.Shared.Use(t)
	if dev.StartTime > time.Minute {
		t.Errorf("mortise dev was ready after %v, want at most a minute", dev.StartTime)
	}
	e2e.Figure(t, "mortise dev was ready after %v", dev.StartTime.Round(time.Millisecond))
	tmp := t.TempDir()
	here := strings.NewReplacer("127.0.0.1:7421", dev.HTTP, "127.0.0.1:7420", dev.GRPC,
		"/tmp/mortise-", tmp+"/mortise-", "bin/mortise", cluster.Binary)
	readme := codeBlocks(t, "README.md", "sh", "text")
	if started := dev.Output(t); !textPattern(readme[0].text).MatchString(started) {
		t.Errorf("%s: mortise dev printed:\n%s", readme[0].pos, started)
	}
	blocks := slices.Concat(
		readme[1:],
		codeBlocks(t, "docs/quickstart.md", "go"),
		codeBlocks(t, "docs/use/http-api.md", "sh", "json"),
		codeBlocks(t, "ops/examples/http/README.md", "sh", "json"),
		codeBlocks(t, "docs/use/cli.md", "sh"),
	)
	script := "set -euo pipefail\n"
	var curls []block       // for each shell block, the block with its expected output, if any
	about := map[int]bool{} // shell blocks that use the lock whose fencing tokens are compared
	for i, b := range blocks {
		if b.kind != "sh" {
			continue
		}
		want := block{pos: b.pos}
		if i+1 < len(blocks) && (blocks[i+1].kind == "json" || blocks[i+1].kind == "text") {
			want = blocks[i+1]
		}
		about[len(curls)] = strings.Contains(b.text, `"name":"invoice/INV-55102"`)
		curls = append(curls, want)
		script += here.Replace(b.text) + "echo; echo ==end-of-block==\n"
	}
	cmd := exec.Command("bash", "-c", script)
	cmd.Env = append(os.Environ(), dev.Env()...)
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
		if want.kind == "text" && !textPattern(want.text).MatchString(outputs[i]) {
			t.Errorf("%s: documented:\n%sgot:\n%s", want.pos, want.text, outputs[i])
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
	_, o := e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{
		"session_id": dev.Session(t, "again"), "name": "invoice/INV-55102", "wait_ms": 2000,
	})
	tokens = append(tokens, o.Number(t, "token"))
	if len(tokens) < 2 || !slices.IsSorted(tokens) || len(slices.Compact(slices.Clone(tokens))) != len(tokens) {
		t.Errorf("tokens of the HTTP guide's lock: %v, must rise", tokens)
	}
	e2e.Call(t, dev.HTTP, "Release", e2e.Object{"name": "invoice/INV-55102", "token": o.Number(t, "token")})

	for _, b := range blocks {
		if b.kind != "go" {
			continue
		}
		file := filepath.Join(tmp, "main.go")
		if err := os.WriteFile(file, []byte(here.Replace(b.text)), 0o600); err != nil {
			t.Fatal(err)
		}
		run := exec.Command("go", "run", file)
		run.Dir = e2e.Repository
		if out, err := run.CombinedOutput(); err != nil || !strings.Contains(string(out), "token ") {
			t.Errorf("%s: the Go program failed: %v\n%s", b.pos, err, out)
		}
	}
}

// varyingText matches the parts of a command's output that differ between runs: a temporary directory, a duration, and
// numbers such as ports and tokens. It does not match small counts.
var varyingText = regexp.MustCompile(`/tmp/\S+|\([\d.]+s\)|\d{4,}`)

// textPattern matches any output that has the documented lines in a row.
func textPattern(documented string) *regexp.Regexp {
	constant := varyingText.Split(documented, -1)
	for i := range constant {
		constant[i] = regexp.QuoteMeta(constant[i])
	}
	return regexp.MustCompile("(?m)^" + strings.Join(constant, `\S+`))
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
	"reserved_unix_ms",
	"version", "tag", "handle", "remaining_ms"}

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

// TestDemo runs the program behind `make demo` with a short TTL. The demo verifies its own outcome.
func TestDemo(t *testing.T) {
	demo := startExample(t, nil, buildExample(t, "./ops/examples/payout"),
		"-sqlite", filepath.Join(t.TempDir(), "demo.db"), "-namespace", t.Name(), "-ttl", "3s", "demo")
	out := outputOf(t, demo)
	for _, want := range []string{"B: INV-1: paid as PAY-1", "A: INV-1: not recorded", "recorded once, by B"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}
