package mutants

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
)

const (
	root   = "../../.."
	module = "github.com/mortise-lock/mortise"
)

var seedsFlag = flag.Int("seeds", 0, "number of seeds within which each mutant must be detected; 0 only compiles them")

type hunk struct{ file, old, new string }

type mutant struct {
	name, faults string
	// testPackage and test name the directed test that must detect the mutant, if random seeds need not.
	testPackage, test string
	hunks             []*hunk
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parse(t *testing.T, file string) mutant {
	text, err := os.ReadFile(file)
	check(t, err)
	m, h := mutant{name: strings.TrimSuffix(filepath.Base(file), ".txt")}, new(hunk)
	for line := range strings.Lines(string(text)) {
		switch prefix, value, _ := strings.Cut(line, " "); prefix {
		case "faults:":
			m.faults = strings.TrimSpace(value)
		case "test:":
			m.testPackage, m.test, _ = strings.Cut(strings.TrimSpace(value), " ")
		case "@":
			h = &hunk{file: strings.TrimSpace(value)}
			m.hunks = append(m.hunks, h)
		case "-":
			h.old += value
		case "+":
			h.new += value
		}
	}
	return m
}

// apply adds the mutant to sources, which maps paths to modified contents. The variable that enables the mutant is
// declared in a new file of each package that it touches.
func (m mutant) apply(t *testing.T, sources map[string]string) {
	variable := "mutant_" + strings.ReplaceAll(m.name, "-", "_")
	for _, h := range m.hunks {
		src, ok := sources[h.file]
		if !ok {
			text, err := os.ReadFile(filepath.Join(root, h.file))
			check(t, err)
			src = string(text)
		}
		pattern := strings.Join(strings.Fields(regexp.QuoteMeta(h.old)), `\s+`)
		if h.old == "" {
			pattern = `\n\z`
			h.new = "\n" + h.new + "\n"
		}
		old := regexp.MustCompile(pattern)
		if n := len(old.FindAllString(src, -1)); n != 1 {
			t.Errorf("%s: got %d matches in %s, want 1:\n%s", m.name, n, h.file, h.old)
		}
		replacement := strings.ReplaceAll(strings.TrimSuffix(h.new, "\n"), "MUTANT", variable)
		sources[h.file] = old.ReplaceAllLiteralString(src, replacement)
		sources[filepath.Join(filepath.Dir(h.file), m.name+".go")] = fmt.Sprintf(
			`%s; import "os"; var %s = os.Getenv("MUTANT") == %q`, packageClause.FindString(src), variable, m.name)
	}
}

var packageClause = regexp.MustCompile(`(?m)^package \w+`)

// checkTestExists detects a renamed directed test without compiling its package.
func (m mutant) checkTestExists(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(root, m.testPackage, "*_test.go"))
	check(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		check(t, err)
		if strings.Contains(string(text), "\nfunc "+m.test+"(") {
			return
		}
	}
	t.Errorf("%s: %s has no %s", m.name, m.testPackage, m.test)
}

// A builder compiles the tests of each package once, with all mutants.
type builder struct {
	dir, overlay string

	mu       sync.Mutex
	binaries map[string]string // by package
}

func (b *builder) writeOverlay(t *testing.T, sources map[string]string) {
	replace := map[string]string{}
	for file, src := range sources {
		replace[file] = filepath.Join(b.dir, strings.ReplaceAll(file, "/", "."))
		check(t, os.WriteFile(replace[file], []byte(src), 0o644))
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	check(t, err)
	b.overlay = filepath.Join(b.dir, "overlay.json")
	check(t, os.WriteFile(b.overlay, text, 0o644))
}

// build returns the test binary of a package.
func (b *builder) build(t *testing.T, pkg string) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.binaries[pkg] != "" {
		return b.binaries[pkg]
	}
	binary := filepath.Join(b.dir, fmt.Sprint(len(b.binaries), ".test"))
	cmd := exec.Command("go", "test", "-vet=off", "-overlay", b.overlay, "-c", "-o", binary, path.Join(module, pkg))
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("compiling the mutants: %v\n%s", err, out)
	}
	b.binaries[pkg] = binary
	return binary
}

// search runs seeds with the mutant enabled, and returns the first failing seed and its violation.
func (m mutant) search(t *testing.T, binary string) (seed int, violation string) {
	cmd := exec.Command(binary, "-test.run=^TestSeeds$", "-all", "-seeds", fmt.Sprint(*seedsFlag), "-with", m.faults)
	cmd.Env, cmd.Stderr = append(os.Environ(), "MUTANT="+m.name, "GOMAXPROCS=1"), t.Output()
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if _, err := fmt.Sscanf(lines.Text(), "seed %d:", &seed); err == nil {
			return seed, lines.Text()
		}
	}
	t.Fatalf("not detected within %d seeds", *seedsFlag)
	return
}

// runDirected checks that the mutant's directed test fails with the mutant and passes without it.
func (m mutant) runDirected(t *testing.T, binary string) {
	for _, enabled := range []string{m.name, ""} {
		cmd := exec.Command(binary, "-test.run=^"+m.test+"$")
		cmd.Env = append(os.Environ(), "MUTANT="+enabled)
		if out, err := cmd.CombinedOutput(); (err != nil) != (enabled != "") {
			t.Errorf("%s with MUTANT=%q: %.500s", m.test, enabled, out)
		}
	}
}

func TestMutants(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	check(t, err)
	sources := map[string]string{}
	var mutants []mutant
	for _, file := range files {
		m := parse(t, file)
		m.apply(t, sources)
		if m.test != "" {
			m.checkTestExists(t)
		}
		mutants = append(mutants, m)
	}
	b := &builder{dir: t.TempDir(), binaries: map[string]string{}}
	b.writeOverlay(t, sources)
	binary := b.build(t, "./ops/test/sim")
	if *seedsFlag == 0 {
		return
	}
	t.Run("power-loss", func(t *testing.T) { // the real log store's crash test must detect an early ack too
		t.Parallel()
		cmd := exec.Command(b.build(t, "./ops/test/crash"), "-test.run=^TestPowerLoss$", "-clones=300")
		cmd.Env = append(os.Environ(), "MUTANT=raft-ack-before-sync")
		if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "violation:") {
			t.Errorf("not detected: %.500s", out)
		}
	})
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			if m.test != "" {
				m.runDirected(t, b.build(t, m.testPackage))
				return
			}
			seed, violation := m.search(t, binary)
			t.Logf("%.200s", violation)
			clean := exec.Command(binary, "-test.run=^TestSeeds$", "-all", "-replay", fmt.Sprint(seed))
			clean.Env = append(os.Environ(), "MUTANT=")
			if out, err := clean.CombinedOutput(); err != nil {
				t.Errorf("seed %d also fails without the mutant: %.500s", seed, out)
			}
		})
	}
}
