//go:build system

package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

func TestMain(m *testing.M) { cluster.Main(m) }

// tookLock matches the output of the documents' examples and of the adapters' programs.
const tookLock = `(?m)\btoken [1-9]\d+$`

func repository(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// command returns a command that runs a script in an empty directory, after testdata/prelude.sh.
func command(t *testing.T, env []string, script string) *exec.Cmd {
	t.Helper()
	const prelude = `source "$REPOSITORY/ops/test/release/testdata/prelude.sh"`
	cmd := exec.Command("bash", "-c", prelude+"\n"+script)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "REPOSITORY="+repository(t), "ARCH="+runtime.GOARCH, "BINARY="+cluster.Binary)
	cmd.Env = append(cmd.Env, env...)
	return cmd
}

// shell runs a script, and requires it to succeed with output that matches a regular expression.
func shell(t *testing.T, env []string, script, want string) {
	t.Helper()
	if out, err := command(t, env, script).CombinedOutput(); err != nil || !regexp.MustCompile(want).Match(out) {
		t.Fatalf("%s\n%v; want success and %q in the output:\n%s", strings.TrimSpace(script), err, want, out)
	}
}

// startCluster starts a cluster of the released binary, and returns the environment of its clients.
func startCluster(t *testing.T) []string {
	t.Helper()
	c := cluster.StartDev(t, 3)
	return []string{"MORTISE_ENDPOINTS=" + c.GRPC, "MORTISE_HTTP_ENDPOINTS=http://" + c.HTTP}
}

func TestBinaryTakesALock(t *testing.T) {
	shell(t, startCluster(t), `
		install -D "$DIST/mortise-linux-$ARCH" bin/mortise
		bin/mortise version | grep "^mortise v$VERSION "
		example sh | bash`, tookLock)
}

// TestChartArchiveUsesTheImageArchive leaves the installation on Kubernetes to `make kube-test`.
func TestChartArchiveUsesTheImageArchive(t *testing.T) {
	shell(t, nil, `
		archive=$DIST/mortise-$VERSION-image-$ARCH.tar
		crane validate --tarball "$archive"
		crane export - - <"$archive" | tar -xO usr/local/bin/mortise | cmp - "$BINARY"
		[ "$(chart_images "$DIST/mortise-$VERSION-chart.tgz")" = "mortise:$VERSION" ]
		# Container runtimes expand a name without a slash to this form.
		tar -xOf "$archive" manifest.json | grep -F "/library/mortise:$VERSION\""`, "RepoTags")
}

func TestChecksumsCoverEveryFile(t *testing.T) {
	shell(t, nil, `
		cd "$DIST"
		diff <(find * -type f | grep -vx SHA256SUMS | sort) <(cut -c67- SHA256SUMS | sort)
		sha256sum --check --strict SHA256SUMS`, ": OK")
}

func TestNoticesAndSBOMListEveryModule(t *testing.T) {
	shell(t, nil, `
		go version -m "$BINARY" | awk '$1 == "dep" && $2 !~ /mortise-lock/ { print $2, $3 }' |
		while read -r module version; do
			echo "$module"
			grep -qF "==== $module@$version: " "$DIST/THIRD_PARTY_NOTICES"
			grep -qF "\"$module\"" "$BINARY.spdx.json"
		done`, "go.etcd.io/raft")
}

// TestBinaryIsReproducible builds the commit again, in another directory and with an empty build cache.
func TestBinaryIsReproducible(t *testing.T) {
	shell(t, []string{"GOCACHE=" + t.TempDir()}, `
		git -C "$REPOSITORY" archive HEAD | tar -x
		make binaries PLATFORMS="linux/$ARCH" VERSION="v$VERSION"
		cmp "dist/mortise-linux-$ARCH" "$BINARY"`, "")
}
