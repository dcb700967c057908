//go:build system

package guides

import (
	"errors"
	"fmt"
	"io/fs"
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
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// guides lists every document with shell blocks. TestGuides runs those of each group in one shell, in order.
var guides = map[string][]string{
	"cluster": {
		"docs/operate/deployment.md", "docs/operate/operations.md", "docs/operate/access.md",
		"docs/operate/quotas.md", "docs/use/teams.md", "docs/use/tiers.md", "docs/operate/teams.md",
	},
	"regions": {"docs/operate/regions.md"},
	// TestReadme runs the first four, and the tests of ops/test/fence and ops/test/kube the next two.
	// TestGuideFirstClusterAndIncident runs the runbook's first block, and the incident tests its other blocks.
	// TestTutorial and TestRegionFailoverGuide run the next two, and TestReservationGuide in ops/test/conformance the
	// guide to reservations.
	"": {
		"README.md", "docs/use/http-api.md", "ops/examples/http/README.md", "docs/use/cli.md",
		"docs/reference/fence-sql.md", "docs/operate/kubernetes.md",
		"docs/operate/runbook.md", "docs/tutorial.md", "ops/examples/standby/README.md", "docs/use/reservations.md",
		setsGuide,   // see sets_test.go
		limitsGuide, // see limits_test.go
	},
}

// clusterName is the DNS name of the nodes in the deployment guide.
const clusterName = "locks.example.com"

// guidePrelude defines how the reader of a guide starts and restarts a node.
const guidePrelude = `set -euo pipefail
start() { MORTISE_DATA_DIR=$1-data MORTISE_PID_FILE=$1.pid mortise server run --config $1.yaml 2>>$1.log & }
ssh() {
	case $* in
	*check-config*) MORTISE_DATA_DIR=$1-data mortise server check-config --config $1.yaml ;;
	*) pid=$(cat $1.pid); kill $pid; wait $pid; start $1 ;;
	esac
}
trap 'tail -n 5 *.log; kill -9 $(jobs -p) || true; wait' EXIT
`

// guideSteps are what the text of a guide asks for before the block that contains the key. The YAML blocks of NAME.md
// are in the files NAME-0.yaml and so on.
var guideSteps = map[string]string{
	"--config n1.yaml &": `for i in 1 2 3; do
		sed -E "s|/etc/mortise|certs|; s/\b([nz])1\b/\1$i/; /listen:|grpc:|http:/s/\.1:/.$i:/" \
			deployment-0.yaml >n$i.yaml
		done; start n2; start n3
		export MORTISE_DATA_DIR=n1-data MORTISE_PID_FILE=n1.pid`,
	"create-client billing": "cp deployment-1.yaml policy.yaml",
	"policy test --file":    "cp access-0.yaml policy.yaml",
	"init --nodes 6":        "for name in eu1 eu2 eu3 us1 us2 us3; do start $name; done",
	"git fetch origin main": `git init -q -b main && git add teams && git remote add origin . &&
		git -c user.name=test -c user.email=test@example.org commit -qm teams`,
	"./rebuild.sh": "ln -s /bin/true rebuild.sh",
}

// guideWrapper ends a node together with the shell, and confirms what the CLI would ask on a terminal. Without one, the
// CLI fails with a usage error.
const guideWrapper = `#!/bin/sh
binary=%q
[ "$1 $2" = "server run" ] && exec setpriv --pdeathsig KILL "$binary" "$@"
"$binary" "$@" || { status=$?; [ $status = 2 ] && exec "$binary" "$@" --yes; exit $status; }
`

var _ = sample.Add(TestEveryScriptIsRun)

func TestEveryScriptIsRun(t *testing.T) {
	var listed []string
	for _, docs := range guides {
		listed = append(listed, docs...)
	}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "ops/examples/*/*.md"} {
		for _, doc := range e2e.Must(fs.Glob(os.DirFS(e2e.Repository), pattern))(t) {
			if blocks := findBlocks(t, doc, "sh", "bash", "shell"); len(blocks) > 0 && !slices.Contains(listed, doc) {
				t.Errorf("%s: no test runs this script; add the document to guides", blocks[0].pos)
			}
		}
	}
}

// guideDirectory returns a directory with the wrapper of the binary, and the YAML blocks of the documents.
func guideDirectory(t *testing.T, addresses *strings.Replacer, docs ...string) string {
	dir := t.TempDir()
	err := os.WriteFile(dir+"/mortise", fmt.Appendf(nil, guideWrapper, cluster.Binary), 0o700)
	for _, doc := range docs {
		for i, b := range findBlocks(t, doc, "yaml") {
			file := fmt.Sprintf("%s/%s-%d.yaml", dir, strings.TrimSuffix(filepath.Base(doc), ".md"), i)
			err = errors.Join(err, os.WriteFile(file, []byte(addresses.Replace(b.text)), 0o600))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// guideScript joins the shell blocks of a document whose sections satisfy keep, each after its guideSteps.
func guideScript(t *testing.T, doc string, keep func(section string) bool) (script string) {
	for _, b := range codeBlocks(t, doc, "sh", "bash", "shell") {
		if !keep(b.section) {
			continue
		}
		for key, step := range guideSteps {
			if strings.Contains(b.text, key) {
				script += step + "\n"
			}
		}
		script += fmt.Sprintf("echo running %s\n%s", b.pos, b.text)
	}
	return script
}

// isRoutine reports whether TestGuides runs a section. The others have the tests TestGuideSecureCluster and
// TestGuideFirstClusterAndIncident.
func isRoutine(section string) bool {
	return section != "A secure cluster on one machine" && section != "Replacing a host"
}

// runGuide runs a shell in a guideDirectory, and requires it to succeed.
func runGuide(t *testing.T, dir string, cmd *exec.Cmd, timeout time.Duration) {
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "XDG_STATE_HOME="+dir)
	if status := cluster.StartProcess(t, "shell", cmd).Wait(t, timeout); status != 0 {
		t.Errorf("exit status %d", status)
	}
}

// TestGuides runs the scripts of the operator's guides, with loopback addresses in place of those in 10.0.0.0/8. It
// replaces the cluster's DNS name by its addresses, because a resolver of its own would need root.
func TestGuides(t *testing.T) {
	network := fmt.Sprintf("127.%d.", 1+os.Getpid()%250)
	nodes := func(port int) string {
		return fmt.Sprintf("%s200.1:%d,%[1]s200.2:%[2]d,%[1]s200.3:%[2]d", network, port)
	}
	loopback := strings.NewReplacer("10.0.0", network+"200", "10.1.0", network+"201", "10.2.0", network+"202",
		clusterName+":7420", nodes(7420), clusterName+":7423", nodes(7423))
	for name, docs := range guides {
		if name == "" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			e2e.ParallelUnlessLong(t)
			script := guidePrelude
			for _, doc := range docs {
				script += loopback.Replace(guideScript(t, doc, isRoutine))
			}
			runGuide(t, guideDirectory(t, loopback, docs...), exec.Command("bash", "-c", script), 3*time.Minute)
		})
	}
}

// TestGuideRestartWithInvalidSetting checks that a rolling restart stops no node that could not start again.
func TestGuideRestartWithInvalidSetting(t *testing.T) {
	restart := guideScript(t, "docs/operate/operations.md", func(s string) bool { return s == "Rolling restart" })
	script := guidePrelude + `echo 'log: {levl: warn}' >n1.yaml
		sleep 600 & echo $! >n1.pid
		(set +e; mortise() { [ $1 = server ] && command mortise "$@"; }
		` + restart + `) 2>restart.log && exit 1
		grep levl restart.log
		kill -0 $(cat n1.pid)`
	runGuide(t, guideDirectory(t, strings.NewReplacer()), exec.Command("bash", "-c", script), time.Minute)
}

// builtCheckout returns a directory that has the binary and the SDKs where a checkout has them after `make build`.
func builtCheckout(t *testing.T) string {
	dir := filepath.Join(t.TempDir(), "mortise")
	if err := errors.Join(os.MkdirAll(dir+"/bin", 0o700), os.Symlink(cluster.Binary, dir+"/bin/mortise"),
		os.Symlink(e2e.Must(filepath.Abs(e2e.Repository+"/sdk"))(t), dir+"/sdk")); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestGuideSecureCluster runs the deployment guide's commands for a secure cluster on one machine, on loopback
// addresses of its own, and signs in to the console as a browser does.
func TestGuideSecureCluster(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	b, checkout := codeBlocks(t, "docs/operate/deployment.md", "bash")[0], builtCheckout(t)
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
	for _, file := range e2e.Must(filepath.Glob(filepath.Join(checkout, "../my-cluster/certs/*")))(t) {
		if mode := e2e.Must(os.Stat(file))(t).Mode(); filepath.Ext(file) != ".crt" && mode != 0o600 {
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
