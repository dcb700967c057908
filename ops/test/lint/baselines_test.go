//go:build system

package lint

import (
	"bytes"
	"compress/gzip"
	"flag"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Each release has its baselines in testdata/VERSION, and this build is compared with all of them. They are committed,
// because a release tag would be missing from a shallow clone or a source archive.

var baselines = flag.Bool("baselines", false, "add the missing baselines of this version's Go API and protocols")

// findBaselines returns the absolute path of the named baseline in each release that has it. With -baselines, it first
// calls write if this version has no such baseline.
func findBaselines(t *testing.T, name string, write func(file string)) []string {
	t.Helper()
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	own := filepath.Join(testdata, strings.TrimSpace(read(t, "VERSION")), name)
	if _, err := os.Stat(own); *baselines && os.IsNotExist(err) {
		if err := os.MkdirAll(filepath.Dir(own), 0o755); err != nil {
			t.Fatal(err)
		}
		write(own)
	}
	files, err := filepath.Glob(filepath.Join(testdata, "*", name))
	if err != nil || len(files) == 0 {
		t.Fatalf("no release has the baseline %s: %v", name, err)
	}
	return files
}

func TestToolBufBreaking(t *testing.T) {
	current := filepath.Join(t.TempDir(), "current.binpb") // one image for both modules, like the baseline
	run(t, tool(t, "buf"), "build", "-o", current)
	for _, baseline := range findBaselines(t, "protocols.binpb", func(file string) {
		run(t, tool(t, "buf"), "build", "--exclude-source-info", "-o", file)
	}) {
		if out, err := try(tool(t, "buf"), "breaking", current, "--against", baseline); err != nil {
			t.Errorf("the wire contracts break the clients of %s: %v\n%s", baseline, err, out)
		}
	}
}

// publicPackages maps the Go packages whose API docs/reference/compatibility.md covers to a module that can build them.
var publicPackages = map[string]string{
	"sdk": ".", "sdk/fence": ".", "sdk/idem": ".", "sdk/mortisetest": ".", "sdk/redislock": ".",
	"sdk/k8slock": "sdk/k8slock",
}

// announcedChanges maps a public package to the lines of apidiff for which the changelog has an upgrade step.
var announcedChanges = map[string][]string{}

func TestToolGoAPI(t *testing.T) {
	t.Parallel()
	for pkg, dir := range publicPackages {
		t.Run(path.Base(pkg), func(t *testing.T) {
			current, released := filepath.Join(t.TempDir(), "current"), filepath.Join(t.TempDir(), "released")
			cmd := exec.Command(tool(t, "apidiff"), "-w", current, module+"/"+pkg)
			cmd.Dir = filepath.Join(root, dir)
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("apidiff -w: %v\n%s", err, out)
			}
			for _, baseline := range findBaselines(t, "go-api/"+path.Base(pkg)+".gz", func(file string) {
				run(t, "go", "-C", "ops/tools", "run", "./packapi", current, file)
			}) {
				if err := gunzip(baseline, released); err != nil {
					t.Fatal(err)
				}
				// apidiff exits with status 0 even if it reports changes.
				for line := range strings.Lines(run(t, tool(t, "apidiff"), "-incompatible", released, current)) {
					if line = strings.TrimSpace(line); !slices.Contains(announcedChanges[pkg], line) {
						t.Errorf("%s differs from %s in a way that docs/reference/compatibility.md restricts: %s",
							pkg, baseline, line)
					}
				}
			}
		})
	}
}

func gunzip(src, dst string) error {
	packed, err := os.ReadFile(src)
	if err != nil {
		return err
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return err
	}
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return os.WriteFile(dst, data, 0o644)
}
