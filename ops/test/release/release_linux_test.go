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

// shell runs a script in an empty directory, and requires its output to match a regular expression. The script can
// use $REPOSITORY, $DIST, $VERSION, $ARCH and $BINARY. `example LANGUAGE` prints that program of the README.
func shell(t *testing.T, env []string, script, want string) {
	t.Helper()
	const prelude = "set -euo pipefail\n" +
		"example() { sed -n \"/^\\`\\`\\`$1\\$/,/^\\`\\`\\`\\$/{//!p}\" \"$REPOSITORY/README.md\"; }\n" +
		`DIST=$REPOSITORY/dist VERSION=$(<"$REPOSITORY/VERSION")` + "\n"
	repository, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-c", prelude+script)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "REPOSITORY="+repository, "ARCH="+runtime.GOARCH, "BINARY="+cluster.Binary)
	cmd.Env = append(cmd.Env, env...)
	if out, err := cmd.CombinedOutput(); err != nil || !regexp.MustCompile(want).Match(out) {
		t.Fatalf("%s\n%v; want success and %q in the output:\n%s", strings.TrimSpace(script), err, want, out)
	}
}

// TestArtifactsTakeLocks installs each client, and takes a lock from a cluster of the released binary.
func TestArtifactsTakeLocks(t *testing.T) {
	c := cluster.StartDev(t, 3)
	env := []string{"MORTISE_ENDPOINTS=" + c.GRPC, "MORTISE_HTTP_ENDPOINTS=http://" + c.HTTP}
	for name, script := range map[string]string{
		"binary": `
			install -D "$DIST/mortise-linux-$ARCH" bin/mortise
			bin/mortise version | grep "^mortise v$VERSION "
			example sh | bash`,
		"image": `
			crane validate --tarball "$DIST/mortise-$VERSION-image-$ARCH.tar"
			crane export - - <"$DIST/mortise-$VERSION-image-$ARCH.tar" | tar -x
			cmp usr/local/bin/mortise "$BINARY"
			cd usr/local && example sh | bash`,
		"wheel": `
			python3 -m venv venv
			venv/bin/pip install -q "$DIST/mortise_lock-$VERSION-py3-none-any.whl"
			example python | venv/bin/python`,
		"npm": `
			echo {} >package.json
			npm install --offline --no-audit "$DIST/mortise-lock-$VERSION.tgz"
			example js >main.mjs && node main.mjs`,
		"jar": `
			cp "$DIST/mortise-client-$VERSION.jar" client.jar
			example java >Main.java && java -cp client.jar Main.java`,
		"shedlock":           adapterScript("shedlock"),
		"spring-integration": adapterScript("spring-integration"),
		"spring-boot":        adapterScript("spring-boot"),
	} {
		t.Run(name, func(t *testing.T) { shell(t, env, script, `(?m)^token [1-9]\d+$`) })
	}
}

// adapterScript runs the program in testdata/MODULE with the released jars. The released POMs form a Maven project
// without sources, so that Maven finds the other libraries and installs nothing of Mortise in the user's repository.
func adapterScript(module string) string {
	return "module=" + module + `
		cp "$DIST/mortise-parent-$VERSION.pom" pom.xml
		for m in client shedlock spring-integration spring-boot; do
			install -D "$DIST/mortise-$m-$VERSION.pom" $m/pom.xml
		done
		mvn --batch-mode --quiet -pl $module -am compile dependency:build-classpath \
			-DexcludeGroupIds=io.github.mortise-lock -Dmdep.outputFile=classpath
		echo # Maven does not end its last line
		jar tf "$DIST/mortise-$module-$VERSION-sources.jar" | grep '[.]java$' >/dev/null
		jar tf "$DIST/mortise-$module-$VERSION-javadoc.jar" | grep -x index.html >/dev/null
		mkdir lib
		cp "$DIST"/mortise-{client,$module}-"$VERSION.jar" lib
		if [ $module = spring-boot ]; then cp "$DIST"/mortise-{shedlock,spring-integration}-"$VERSION.jar" lib; fi
		export CLASSPATH="classes:lib/*:$(<$module/classpath)"
		javac -d classes "$REPOSITORY/ops/test/release/testdata/$module/Main.java"
		java example.Main`
}

// TestChartUsesTheImage leaves the installation on Kubernetes to `make kube-test`.
func TestChartUsesTheImage(t *testing.T) {
	shell(t, nil, `
		image=$(helm template "$DIST/mortise-$VERSION-chart.tgz" | sed -n 's/^ *image: //p' | tr -d '"' | sort -u)
		[ "$image" = "mortise:$VERSION" ]
		tar -xOf "$DIST/mortise-$VERSION-image-$ARCH.tar" manifest.json | grep -F "\"$image\""`, "RepoTags")
}

func TestChecksumsCoverEveryFile(t *testing.T) {
	shell(t, nil, `
		cd "$DIST"
		diff <(ls | grep -vx SHA256SUMS | sort) <(cut -c67- SHA256SUMS | sort)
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
