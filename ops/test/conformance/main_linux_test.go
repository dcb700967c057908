package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

const repository = "../../.."

// stage is a directory with the installed SDKs. Its subdirectory "python" is a copy of the Python SDK's source. Its
// subdirectory "node" is an application that has the packed TypeScript SDK as a dependency.
var stage string

func TestMain(m *testing.M) {
	if os.Getenv(driverEnv) != "" {
		if err := runGoDriver(os.Args[1], os.Args[2], os.Args[3:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	var err error
	if stage, err = os.MkdirTemp("", "mortise-sdks-"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(stage)
	cluster.Main(m)
}

// installScript fills the stage. It compiles the TypeScript tests and guide against the package as published.
const installScript = `
cd "$REPOSITORY/sdk"
cp -R python/src "$STAGE/python"
cp python/tests/*.py "$STAGE/python"
cp typescript/test/*.ts "$STAGE/node"
cd typescript
mkdir -p "$STAGE/node/node_modules/mortise-lock"
ln -s "$PWD"/node_modules/* "$STAGE/node/node_modules"
npm pack --offline --loglevel error --pack-destination "$STAGE"
cd "$STAGE/node"
tar -xzf ../mortise-lock-*.tgz --strip-components 1 -C node_modules/mortise-lock
echo '{"type":"module"}' > package.json
node_modules/typescript/bin/tsc --strict --skipLibCheck --target es2022 --module nodenext *.ts
`

var installOnce = sync.OnceValue(func() error {
	root, err := filepath.Abs(repository)
	if err != nil {
		return err
	}
	guide, err := guideBlock("typescript", "ts")
	if err != nil {
		return err
	}
	os.Mkdir(filepath.Join(stage, "node"), 0o700)
	os.WriteFile(filepath.Join(stage, "node", "guide.ts"), []byte(guide), 0o600)
	cmd := exec.Command("sh", "-ec", installScript)
	cmd.Env = append(os.Environ(), "REPOSITORY="+root, "STAGE="+stage)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("installing the SDKs: %w\n%s", err, out)
	}
	return nil
})

// install fills the stage, or skips the test if a toolchain is missing.
func install(t *testing.T) {
	t.Helper()
	requireTools(t, "python3", "node", "npm", filepath.Join(repository, "sdk/typescript/node_modules/.bin/tsc"))
	if err := installOnce(); err != nil {
		t.Fatal(err)
	}
}

func requireTools(t *testing.T, tools ...string) {
	t.Helper()
	for _, tool := range tools {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("run `make deps tools` to enable: %v", err)
		}
	}
}

// guideBlock returns the first code block of a kind in the guide of a language.
func guideBlock(language, kind string) (string, error) {
	text, err := os.ReadFile(filepath.Join(repository, "docs", language+".md"))
	m := regexp.MustCompile("(?s)```" + kind + "\n(.*?)```").FindSubmatch(text)
	if m == nil {
		return "", fmt.Errorf("docs/%s.md has no %s block (%v)", language, kind, err)
	}
	return string(m[1]), nil
}

// language is an SDK under test.
type language struct {
	name string
	// dir is the SDK's subdirectory of the stage, and driver the command that runs its driver there.
	dir    string
	driver []string
	grpc   bool
	broken bool // a mutant, whose errors are expected
}

var (
	golang     = language{name: "go", driver: []string{"/proc/self/exe"}, grpc: true}
	python     = language{name: "python", dir: "python", driver: []string{"python3", "driver.py"}}
	typescript = language{name: "typescript", dir: "node", driver: []string{"node", "driver.js"}}
	languages  = []language{golang, python, typescript}
)

// mutant is a deliberately broken SDK, whose history under one fault the checker must reject.
type mutant struct {
	name, fault string
	language    language
	// file is relative to the language's directory. Its only occurrence of old is replaced with new.
	file, old, new string
}

var mutants = []mutant{
	{
		"validity-ignores-clock", "frozen client", typescript,
		"node_modules/mortise-lock/dist/grant.js", "return this.remainingMs > 0;", "return !this.#error;",
	},
	{
		"lease-counted-from-response", "frozen client", python,
		"mortise/_client.py", "lease_end(sent,", "lease_end(_clock.now(),",
	},
	{
		"partial-renewal-extends-all", "cut region", python,
		"mortise/_lease.py", `state == "held"`, `state != "lost"`,
	},
}

// install returns the language with a directory that has the broken SDK.
func (m mutant) install(t *testing.T) language {
	t.Helper()
	l := m.language
	l.name, l.dir, l.broken = m.name, m.name, true
	dir := filepath.Join(stage, l.dir)
	t.Cleanup(func() { os.RemoveAll(dir) })
	if out, err := exec.Command("cp", "-RP", filepath.Join(stage, m.language.dir), dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	path := filepath.Join(dir, m.file)
	text, err := os.ReadFile(path)
	if err != nil || strings.Count(string(text), m.old) != 1 {
		t.Fatalf("update the mutant %s: %s must contain %q once (%v)", m.name, m.file, m.old, err)
	}
	os.WriteFile(path, []byte(strings.Replace(string(text), m.old, m.new, 1)), 0o600)
	return l
}
