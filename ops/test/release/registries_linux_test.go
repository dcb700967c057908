//go:build system

package release

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// startRegistry runs a script that executes a server, and returns the server's address. The script finds the
// configuration in the file config. Both may use $ADDRESS.
func startRegistry(t *testing.T, script, config string) string {
	t.Helper()
	// The clients allow plain HTTP for 127.0.0.1, but not for every loopback address.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := listener.Addr().String()
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	cmd := command(t, []string{"ADDRESS=" + addr}, script)
	write(t, filepath.Join(cmd.Dir, "config"), strings.ReplaceAll(config, "$ADDRESS", addr))
	cluster.StartProcess(t, "the registry", cmd)
	cluster.Eventually(t, 2*time.Minute, "the registry responds", func() error {
		_, _, err := cluster.Get(addr, "/")
		return err
	})
	return addr
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// startOCIRegistry returns the environment of the registry's clients, as do the functions below.
func startOCIRegistry(t *testing.T) []string {
	addr := startRegistry(t, "exec docker-registry serve config", `
version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: data}}
http: {addr: "$ADDRESS"}`)
	return []string{"NAMESPACE=" + addr + "/team"}
}

// startPythonRegistry has no fallback to PyPI, so that a test cannot install a public package in place of ours.
func startPythonRegistry(t *testing.T) []string {
	url := "http://" + startRegistry(t, `
		exec "$REPOSITORY/.cache/registries/bin/pypi-server" run --host "${ADDRESS%:*}" --port "${ADDRESS#*:}" \
			--authenticate . --passwords . --disable-fallback --hash-algo sha256 .`, "")
	return []string{
		"INDEX=" + url + "/simple/", "UV_PUBLISH_URL=" + url, "UV_PUBLISH_CHECK_URL=" + url + "/simple/",
		"UV_PUBLISH_TOKEN=unused", "UV_NO_CACHE=1",
	}
}

// startNPMRegistry also replaces the user's configuration, so that a maintainer's login cannot publish for real.
func startNPMRegistry(t *testing.T) []string {
	addr := startRegistry(t, `
		mv config config.yaml
		exec "$REPOSITORY/.cache/registries/node_modules/.bin/verdaccio" --config ./config.yaml`, `
listen: "$ADDRESS"
storage: data
max_body_size: 100mb
web: {enable: false}
packages: {"**": {access: $all, publish: $all}}`)
	dir := t.TempDir()
	write(t, dir+"/npmrc", "//"+addr+"/:_authToken=unused\naudit=false\nupdate-notifier=false\n")
	return []string{
		"npm_config_registry=http://" + addr, "npm_config_userconfig=" + dir + "/npmrc", "npm_config_cache=" + dir,
	}
}

// startMavenRegistry runs nginx, because a Maven repository is a web server that accepts PUT. The file $SETTINGS
// selects an empty local repository, since the user's own may contain jars from `mvn install`.
func startMavenRegistry(t *testing.T) []string {
	url := "http://" + startRegistry(t, `
		echo 'maintainer:{PLAIN}secret' >users
		exec nginx -p "$PWD" -c config -e stderr`, `
daemon off;
master_process off;
pid pid;
events {}
http {
	access_log off;
	log_not_found off;
	client_max_body_size 0;
	client_body_temp_path tmp;
	fastcgi_temp_path tmp;
	proxy_temp_path tmp;
	scgi_temp_path tmp;
	uwsgi_temp_path tmp;
	server {
		listen $ADDRESS;
		location / {
			root data;
			dav_methods PUT;
			create_full_put_path on;
			limit_except GET {
				auth_basic maven;
				auth_basic_user_file users;
			}
		}
	}
}`)
	dir := t.TempDir()
	write(t, dir+"/settings.xml", `<settings>
	<localRepository>`+dir+`/repository</localRepository>
	<profiles><profile>
		<id>loopback</id>
		<repositories><repository>
			<id>loopback</id>
			<url>`+url+`</url>
			<releases><checksumPolicy>fail</checksumPolicy></releases>
		</repository></repositories>
	</profile></profiles>
	<activeProfiles><activeProfile>loopback</activeProfile></activeProfiles>
</settings>`)
	return []string{
		"URL=" + url, "SETTINGS=" + dir + "/settings.xml", "MAVEN_USERNAME=maintainer", "MAVEN_PASSWORD=secret",
	}
}
