//go:build system

package lint

import (
	"bytes"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// `make test` skips the tests whose names begin with TestTool, which need a pinned tool or the module proxy.

// moduleDirs are the directories of the modules that must be tidy. Those in ops/tools pin the tools.
var moduleDirs = []string{".", "proto", "sdk", "sdk/redislock", "ops/bench"}

// run runs a command in the repository root and returns its stdout. If the command fails, so does the test.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, err := try(name, args...)
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return out
}

func try(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Dir = root
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String() + stderr.String(), err
	}
	return stdout.String(), nil
}

// tool returns the path of a pinned tool.
func tool(t *testing.T, name string) string {
	t.Helper()
	for _, dir := range []string{".cache/bin", ".cache/python/bin", "sdk/typescript/node_modules/.bin"} {
		p, err := filepath.Abs(filepath.Join(root, dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(p); err == nil {
			return p
		}
	}
	t.Fatalf("%s is not installed: run `make tools`", name)
	return ""
}

// TestToolActionlint turns the optional linters off, so that its result does not depend on what the machine has.
func TestToolActionlint(t *testing.T) {
	workflows, _ := fs.Glob(os.DirFS(root), ".github/workflows/*") // fails only for a malformed pattern
	run(t, tool(t, "actionlint"), append([]string{"-shellcheck=", "-pyflakes="}, workflows...)...)
}

func TestToolBufLint(t *testing.T) {
	if out, err := try(tool(t, "buf"), "lint"); err != nil {
		t.Errorf("buf lint: %v\n%s", err, out)
	}
}

func TestToolModuleIsTidy(t *testing.T) {
	t.Parallel()
	for _, dir := range moduleDirs {
		if out, err := try("go", "-C", dir, "mod", "tidy", "-diff"); err != nil {
			t.Errorf("run `go -C %s mod tidy`: %v\n%s", dir, err, out)
		}
	}
}

// TestToolBenchModule runs the tests of ops/bench, which the pattern ./... does not match. They start no server.
func TestToolBenchModule(t *testing.T) {
	t.Parallel()
	run(t, "go", "-C", "ops/bench", "test", "./...")
}

// The modules of the SDKs must be readable in order, so an import of only a type counts as part of a cycle too.
const cycleRemedy = "move what the modules share, or declare an interface where it is used"

func TestToolPythonImportCycles(t *testing.T) {
	cmd := exec.Command(tool(t, "lint-imports"), "--no-cache", "--no-logo")
	cmd.Dir = filepath.Join(root, "sdk/python")
	cmd.Env = append(os.Environ(), "PYTHONPATH=src")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("lint-imports: %v; to break a cycle, %s\n%s", err, cycleRemedy, out)
	}
}

func TestToolTypeScriptImportCycles(t *testing.T) {
	if out, err := try(tool(t, "oxlint"), "-c", "sdk/typescript/.oxlintrc.json", "sdk/typescript/src"); err != nil {
		t.Errorf("oxlint: %v; to break a cycle, %s\n%s", err, cycleRemedy, out)
	}
}

// TestToolDocumentLinks skips links to other hosts, so that its result depends only on the commit.
func TestToolDocumentLinks(t *testing.T) {
	// The site serves its landing page from the root, so that page's links start there.
	const landing = `^file://(.*)/ops/site/landing/(docs/|README) file://$1/$2`
	args := append([]string{"--offline", "--include-fragments", "--no-progress", "--remap", landing}, documents(t)...)
	if out, err := try(tool(t, "lychee"), args...); err != nil {
		t.Errorf("the documents have broken links or anchors: %v\n%s", err, out)
	}
}

func TestToolGeneratedCodeIsFresh(t *testing.T) {
	out := t.TempDir()
	for _, template := range []string{"buf.gen.yaml", "internal/proto/buf.gen.yaml"} {
		cmd := exec.Command(tool(t, "buf"), "generate", "--template", template, "-o", out)
		cmd.Dir = root
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(tool(t, "protoc-gen-go"))+string(os.PathListSeparator)+
			os.Getenv("PATH"))
		if msg, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("buf generate: %v\n%s", err, msg)
		}
	}
	fresh := map[string]bool{}
	err := filepath.WalkDir(out, func(full string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		rel, err := filepath.Rel(out, full)
		if err != nil {
			return err
		}
		fresh[filepath.ToSlash(rel)] = true
		want, err := os.ReadFile(full)
		if err != nil {
			return err
		}
		got, err := os.ReadFile(filepath.Join(root, rel))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s does not match its .proto file: run `make generate`", filepath.ToSlash(rel))
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(fresh) == 0 {
		t.Fatal("buf generated nothing")
	}
	for _, f := range goFiles(t) {
		if strings.HasSuffix(f.path, ".pb.go") && !fresh[f.path] {
			t.Errorf("%s has no .proto source: remove it", f.path)
		}
	}
}
