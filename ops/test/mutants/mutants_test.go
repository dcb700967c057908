//go:build system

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

	"github.com/mortise-lock/mortise/ops/test/sample"
)

const (
	root   = "../../.."
	module = "github.com/mortise-lock/mortise"
)

var (
	seedsFlag  = flag.Int("seeds", 2000, "the seeds to search if a mutant's recorded seed does not detect it")
	recordFlag = flag.Bool("record", false, "write the seed that a search finds into the mutant's file")
)

func TestMain(m *testing.M) {
	sample.Select()
	m.Run()
}

type hunk struct{ file, old, new string }

type mutant struct {
	name, faults string
	// seed is the seed that last detected the mutant, or empty.
	seed string
	// testPackage and test name the directed test that must detect the mutant, if random seeds need not.
	testPackage, test string
	// short is true if the mutant also runs with -short.
	short bool
	hunks []*hunk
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
		case "seed:":
			m.seed = strings.TrimSpace(value)
		case "short:":
			m.short = strings.TrimSpace(value) == "true"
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
	cmd := exec.Command("go", "test", "-tags=system", "-vet=off", "-overlay", b.overlay, "-c", "-o", binary,
		path.Join(module, pkg))
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("compiling the mutants: %v\n%s", err, out)
	}
	b.binaries[pkg] = binary
	return binary
}

// firstViolation runs TestSeeds with the mutant enabled until a seed fails. It returns empty strings if none does.
func (m mutant) firstViolation(t *testing.T, binary string, args ...string) (seed, violation string) {
	cmd := exec.Command(binary, append([]string{"-test.run=^TestSeeds$", "-all"}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "MUTANT="+m.name, "GOMAXPROCS=1"), t.Output()
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if match := failedSeed.FindStringSubmatch(lines.Text()); match != nil {
			return match[1], lines.Text()
		}
	}
	return "", ""
}

var failedSeed = regexp.MustCompile(`^seed (\d+):`)

// runSeeds checks that a seed fails with the mutant and passes without it. It tries the recorded seed first.
func (m mutant) runSeeds(t *testing.T, binary string) {
	var seed, violation string
	if m.seed != "" {
		seed, violation = m.firstViolation(t, binary, "-replay", m.seed)
	}
	if seed == "" {
		t.Log("searching, because no recorded seed detects the mutant; the flag -record saves the result")
		seed, violation = m.firstViolation(t, binary, "-seeds", fmt.Sprint(*seedsFlag), "-with", m.faults)
	}
	if seed == "" {
		t.Fatalf("not detected within %d seeds", *seedsFlag)
	}
	t.Logf("%.200s", violation)
	clean := exec.Command(binary, "-test.run=^TestSeeds$", "-all", "-replay", seed)
	clean.Env = append(os.Environ(), "MUTANT=", "GOMAXPROCS=1")
	if out, err := clean.CombinedOutput(); err != nil {
		t.Fatalf("seed %s also fails without the mutant: %.500s", seed, out)
	}
	if *recordFlag && seed != m.seed {
		m.record(t, seed)
	}
}

// seedLine matches the place of the line "seed:", which is before the first hunk.
var seedLine = regexp.MustCompile(`(?m)^(seed: \d+\n\n)?@`)

func (m mutant) record(t *testing.T, seed string) {
	file := filepath.Join("testdata", m.name+".txt")
	text, err := os.ReadFile(file)
	check(t, err)
	parts := seedLine.Split(string(text), 2)
	check(t, os.WriteFile(file, []byte(parts[0]+"seed: "+seed+"\n\n@"+parts[1]), 0o644))
}

// runDirected checks that the mutant's directed test fails with the mutant and passes without it.
func (m mutant) runDirected(t *testing.T, binary string) {
	for _, enabled := range []string{m.name, ""} {
		cmd := exec.Command(binary, "-test.run=^"+m.test+"$")
		cmd.Dir, cmd.Env = filepath.Join(root, m.testPackage), append(os.Environ(), "MUTANT="+enabled)
		if out, err := cmd.CombinedOutput(); (err != nil) != (enabled != "") {
			t.Errorf("%s with MUTANT=%q: %.500s", m.test, enabled, out)
		}
	}
}

// load returns the mutants, and a builder that applies all of them.
func load(t *testing.T) ([]mutant, *builder) {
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
	return mutants, b
}

var _ = sample.Add(TestMutants)

// TestMutants runs the mutants whose results do not depend on real time.
func TestMutants(t *testing.T) { runMutants(t, false) }

// TestMutantsOfRealNodes runs the others. On a starved machine, their tests would fail with or without the mutant.
func TestMutantsOfRealNodes(t *testing.T) { runMutants(t, true) }

func runMutants(t *testing.T, realNodes bool) {
	mutants, b := load(t)
	for _, m := range mutants {
		if (m.testPackage == "./node/host") != realNodes || testing.Short() && !m.short {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			if m.test != "" {
				m.runDirected(t, b.build(t, m.testPackage))
			} else {
				m.runSeeds(t, b.build(t, "./ops/test/sim"))
			}
		})
	}
}

// TestEarlyAckOnRealLogStore checks that the crash test of the real log store also detects an ack before the sync.
func TestEarlyAckOnRealLogStore(t *testing.T) {
	_, b := load(t)
	cmd := exec.Command(b.build(t, "./ops/test/crash"), "-test.run=^TestPowerLoss$", "-clones=300")
	cmd.Env = append(os.Environ(), "MUTANT=raft-ack-before-sync")
	if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "violation:") {
		t.Errorf("not detected: %.500s", out)
	}
}
