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

func TestToolGolangciLint(t *testing.T) {
	t.Parallel()
	for _, dir := range moduleDirs {
		cmd := exec.Command(tool(t, "golangci-lint"), "run")
		cmd.Dir = filepath.Join(root, dir)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("golangci-lint in %s: %v\n%s", dir, err, out)
		}
	}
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

// TestToolBufBreaking compares the wire contracts with the committed descriptors of the last release. A release tag
// would be missing from a shallow clone or a source archive.
func TestToolBufBreaking(t *testing.T) {
	const baseline = "ops/test/lint/testdata/protocols.binpb"
	if *baselines {
		run(t, tool(t, "buf"), "build", "--exclude-source-info", "-o", baseline)
	}
	current := filepath.Join(t.TempDir(), "current.binpb") // one image for both modules, like the baseline
	run(t, tool(t, "buf"), "build", "-o", current)
	if out, err := try(tool(t, "buf"), "breaking", current, "--against", baseline); err != nil {
		t.Errorf("the wire contracts break clients of the last release: %v\n%s", err, out)
	}
}

func TestToolGeneratedCodeIsFresh(t *testing.T) {
	out := t.TempDir()
	cmd := exec.Command(tool(t, "buf"), "generate", "-o", out)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(tool(t, "protoc-gen-go"))+string(os.PathListSeparator)+
		os.Getenv("PATH"))
	if msg, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("buf generate: %v\n%s", err, msg)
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
