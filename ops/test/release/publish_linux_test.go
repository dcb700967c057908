//go:build system

package release

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// conflict matches the error of publish.sh for a second build of a published version.
const conflict = "already exists with other contents"

func TestCheckTag(t *testing.T) {
	shell(t, nil, `
		check() { echo "$1" >VERSION && "$REPOSITORY/ops/deploy/release/check-tag.sh" "$2"; }
		check "$VERSION" "v$VERSION"
		check 1.2.3-rc.1 v1.2.3-rc.1
		fails check 1.2.3 v1.2.4
		fails check 1.2.3 v1.2.3-rc.1
		fails check 1.2.3-1 v1.2.3-1
		fails check 1.2.3+build v1.2.3+build`, "")
}

func TestPublishGoModules(t *testing.T) {
	shell(t, nil, `
		export GIT_CONFIG_GLOBAL=$PWD/gitconfig GOMODCACHE=$PWD/modules GOFLAGS=-modcacherw
		export GOPRIVATE=github.com/mortise-lock
		remote=file://$PWD/remote
		git config --global safe.directory "$REPOSITORY"
		git config --global user.name test
		git config --global user.email test@example.com
		git config --global "url.$remote.insteadOf" https://github.com/mortise-lock/mortise
		git init -q --bare remote
		git init -q checkout
		cd checkout
		git -C "$REPOSITORY" archive HEAD VERSION proto sdk | tar -x
		git add . && git commit -qm release

		publish go "$remote"
		publish go "$remote"
		# Each module gets its own application, so that only the module's requirements select the other modules.
		for module in proto sdk sdk/k8slock sdk/redislock; do
			application=$(mktemp -d ../application.XXXX)
			go -C "$application" mod init example.com/application
			go -C "$application" get "github.com/mortise-lock/mortise/$module@v$VERSION"
		done

		git commit -q --allow-empty -m fix
		fails publish go "$remote"`, "already exists")
}

func TestPublishImageAndChart(t *testing.T) {
	env := append(startOCIRegistry(t), startCluster(t)...)
	// Each upload prints the reference that the workflow signs.
	shell(t, env, `
		cd "$REPOSITORY"
		image=$(publish image "$NAMESPACE")
		chart=$(publish chart "$NAMESPACE")
		[ "$(publish image "$NAMESPACE")" = "$image" ]
		[ "$(publish chart "$NAMESPACE")" = "$chart" ]
		[ "$image" = "$NAMESPACE/mortise@$(crane digest "$NAMESPACE/mortise:$VERSION")" ]
		[ "$chart" = "$NAMESPACE/charts/mortise@$(crane digest "$NAMESPACE/charts/mortise:$VERSION")" ]`, "")

	t.Run("pull", func(t *testing.T) {
		shell(t, env, `
			helm pull --plain-http "oci://$NAMESPACE/charts/mortise" --version "$VERSION"
			image=$(chart_images "mortise-$VERSION.tgz")
			[ "$image" = "$NAMESPACE/mortise:$VERSION" ]
			for binary in "$DIST"/mortise-linux-*64; do
				arch=${binary##*-}
				crane config --platform "linux/$arch" "$image" | jq -e --arg arch "$arch" '.architecture == $arch
					and .config.User == "65532:65532" and .config.Entrypoint == ["/usr/local/bin/mortise"]'
				crane export --platform "linux/$arch" "$image" "$arch.tar"
				tar -xOf "$arch.tar" usr/local/bin/mortise | cmp - "$binary"
			done
			for volume in mortise mortise-state; do
				tar --numeric-owner -tvf "$ARCH.tar" "var/lib/$volume" | grep 65532/65532
			done
			tar -xf "$ARCH.tar"
			ls etc/ssl/certs/ca-certificates.crt usr/share/doc/mortise/{LICENSE,THIRD_PARTY_NOTICES}
			cd usr/local && example sh | bash`, tookLock)
	})
	t.Run("other-image", func(t *testing.T) {
		shell(t, env, `
			cd "$REPOSITORY"
			crane copy --platform "linux/$ARCH" "$NAMESPACE/mortise:$VERSION" "$NAMESPACE/other/mortise:$VERSION"
			fails publish image "$NAMESPACE/other"`, conflict)
	})
	t.Run("other-chart", func(t *testing.T) {
		shell(t, env, `
			cd "$REPOSITORY"
			crane copy "$NAMESPACE/charts/mortise:$VERSION" "$NAMESPACE/other/charts/mortise:$VERSION"
			fails publish chart "$NAMESPACE/other"`, conflict)
	})
}

// TestFailedLookupUploadsNothing uses a registry that refuses every read of a package.
func TestFailedLookupUploadsNothing(t *testing.T) {
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v2/": // an OCI client checks the API's version first
		case r.Method == http.MethodGet:
			w.WriteHeader(http.StatusForbidden)
		case r.Method == http.MethodHead: // lets an upload begin; a lookup repeats its request with GET
			w.WriteHeader(http.StatusNotFound)
		default:
			t.Errorf("got the upload %s %s", r.Method, r.URL)
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer registry.Close()
	for _, args := range []string{"image $ADDRESS/team", "chart $ADDRESS/team", "npm"} {
		shell(t, []string{"ADDRESS=" + registry.Listener.Addr().String()}, `
			export npm_config_registry=http://$ADDRESS npm_config_userconfig=$PWD/npmrc
			echo "//$ADDRESS/:_authToken=unused" >npmrc
			cd "$REPOSITORY"
			fails publish `+args, "403 Forbidden")
	}
}

func TestPublishPython(t *testing.T) {
	env := startPythonRegistry(t)
	// The first attempt fails after some of its uploads, the second completes them, and the third has another build.
	shell(t, env, `
		copy_release python
		rm dist/python/mortise_lock-*
		fails publish python
		copy_release python
		publish python
		echo >>dist/python/mortise_lock-*.tar.gz
		fails publish python`, "do not match")

	shell(t, append(env, startCluster(t)...), `
		hide_go_and_server
		cp -R "$TESTDATA"/python/. .
		python3 -m venv .venv
		.venv/bin/pip download -q -d .third-party pytest "$DIST"/python/mortise_lock-*.whl
		rm .third-party/mortise*
		.venv/bin/pip install -q --no-cache-dir --index-url "$INDEX" --find-links .third-party -r requirements-dev.txt
		.venv/bin/pytest
		example python | .venv/bin/python`, `(?s)1 passed.*`+tookLock)
}

func TestPublishNPM(t *testing.T) {
	env := startNPMRegistry(t)
	// The three attempts are those of TestPublishPython.
	shell(t, env, `
		copy_release npm
		rm "dist/npm/mortise-lock-$VERSION.tgz"
		fails publish npm
		copy_release npm
		publish npm
		gzip </dev/null >>"dist/npm/mortise-lock-$VERSION.tgz"
		fails publish npm`, conflict)

	shell(t, append(env, startCluster(t)...), `
		hide_go_and_server
		cp -R "$TESTDATA"/node/. .
		npm install
		npm test
		example js >main.mjs && node main.mjs`, `(?s)pass 1.*`+tookLock)
}

// TestNPMLatestIsTheNewestRelease publishes empty packages, because it needs several versions.
func TestNPMLatestIsTheNewestRelease(t *testing.T) {
	shell(t, startNPMRegistry(t), `
		mkdir -p dist/npm package
		for version in 1.9.0 1.10.0 2.0.0-rc.1 1.9.1; do
			echo $version >VERSION
			for name in mortise-lock{,-test-server,-test-server-linux-x64}; do
				printf '{"name": "%s", "version": "%s"}' $name $version >package/package.json
				tar -czf dist/npm/$name-$version.tgz package
			done
			publish npm
		done
		npm dist-tag ls mortise-lock`, "backport: 1.9.1\nlatest: 1.10.0\nnext: 2.0.0-rc.1\n")
}

func TestPublishMaven(t *testing.T) {
	env := startMavenRegistry(t)
	// The second attempt adds a missing artifact, and a file with the name of a signature.
	shell(t, env, `
		copy_release maven
		client=io/github/mortise-lock/mortise-client
		rm -r dist/maven/$client
		publish maven "$URL"
		copy_release maven
		signature=$client/$VERSION/mortise-client-$VERSION.jar.asc
		echo signature >"dist/maven/$signature"
		publish maven "$URL"
		curl -fsS "$URL/$signature"`, "signature\n$")

	t.Run("lost-lock", func(t *testing.T) {
		shell(t, env, `
			hide_go_and_server
			cp -R "$TESTDATA"/maven/. .
			mvn --batch-mode --no-transfer-progress --global-settings "$SETTINGS" test`,
			"Tests run: 1, Failures: 0, Errors: 0, Skipped: 0")
	})

	env = append(env, startCluster(t)...)
	t.Run("readme", func(t *testing.T) {
		shell(t, env, `
			curl -fsS -o client.jar "$URL/io/github/mortise-lock/mortise-client/$VERSION/mortise-client-$VERSION.jar"
			example java >Main.java && java -cp client.jar Main.java`, tookLock)
	})
	// The class path comes from the adapter's own POM, which also names the frameworks that an application provides.
	for _, module := range []string{"shedlock", "spring-integration", "spring-boot"} {
		t.Run(module, func(t *testing.T) {
			shell(t, env, "module="+module+`
				name=mortise-$module-$VERSION
				curl -fsS --fail-early --remote-name-all \
					"$URL/io/github/mortise-lock/mortise-$module/$VERSION/$name"{.pom,.jar,-sources.jar,-javadoc.jar}
				jar tf "$name-sources.jar" | grep '[.]java$' >/dev/null
				jar tf "$name-javadoc.jar" | grep -x index.html >/dev/null
				mvn --batch-mode --quiet --global-settings "$SETTINGS" -f "$name.pom" dependency:build-classpath \
					-Dmdep.outputFile=classpath
				echo # Maven does not end its last line
				export CLASSPATH="classes:$name.jar:$(<classpath)"
				javac -d classes "$TESTDATA/$module/Main.java"
				java example.Main`, tookLock)
		})
	}
}

// TestPackagesMeetPublicRequirements checks rules that Maven Central and npm's provenance enforce, but the local
// registries do not. A violation would otherwise appear only after the other registries have the version.
func TestPackagesMeetPublicRequirements(t *testing.T) {
	shell(t, nil, `
		group=$DIST/maven/io/github/mortise-lock
		for element in url licenses developers scm; do grep "^  <$element" "$group"/mortise-parent/*/*.pom; done
		for pom in "$group"/*/*/*.pom; do
			echo "$pom"
			grep '^  <name>' "$pom"
			grep '^  <description>' "$pom"
			grep '<packaging>pom<' "$pom" || ls "${pom%.pom}"{,-sources,-javadoc}.jar
		done
		for package in "$DIST"/npm/*; do
			echo "$package"
			tar -xOf "$package" package/package.json |
				jq -e '.repository.url == "git+https://github.com/mortise-lock/mortise.git"'
		done`, "")
}
