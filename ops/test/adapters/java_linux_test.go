//go:build system

package adapters

import (
	"archive/zip"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/ops/test/sqltest"
)

const (
	repository = "../../.."
	// stepTimeout bounds each wait for an event that must occur.
	stepTimeout = 3 * time.Minute
	bearerToken = "mortise_token_of_team"
	javaPolicy  = `
identities:
  - name: admin
    certificates: [admin]
    grants: [{prefix: "", verbs: [acquire, read, force, admin]}]
  - name: team
    tokens: [{hash: %q}]
    grants: [{prefix: java/, verbs: [acquire]}]
`
)

// jvmFlags make a short-lived JVM cheaper.
var jvmFlags = []string{"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"}

var fenceRows = flag.Int("fence-rows", 10_000, "the size of the large fence table, in whole thousands up to a million")

func TestMain(m *testing.M) { cluster.Main(m) }

// try runs a command in the repository with additional environment variables, and returns its output.
func try(env []string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute) // includes downloads
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = repository, append(os.Environ(), env...), time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func run(t *testing.T, env []string, args ...string) string {
	t.Helper()
	out, err := try(env, args...)
	if err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out)
	}
	return out
}

func maven(env []string, args ...string) (string, error) {
	env = append(slices.Clip(env), "MAVEN_OPTS="+strings.Join(jvmFlags, " ")+" "+os.Getenv("MAVEN_OPTS"))
	return try(env, append([]string{"mvn", "--batch-mode", "--no-transfer-progress", "-f", "sdk/java"}, args...)...)
}

var buildOnce = sync.OnceValues(func() (string, error) {
	return maven(nil, "-DskipTests", "package", "dependency:build-classpath", "-Dmdep.outputFile=target/classpath")
})

func requireMaven(t *testing.T) {
	t.Helper()
	for _, tool := range []string{"java", "javac", "mvn"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("install a JDK and Maven to enable: %v", err)
		}
	}
}

// build packages sdk/java, or skips the test if a toolchain is missing.
func build(t *testing.T) {
	t.Helper()
	requireMaven(t)
	if out, err := buildOnce(); err != nil {
		t.Fatalf("building sdk/java: %v\n%s", err, out)
	}
}

func path(t *testing.T, name string) string {
	t.Helper()
	abs, err := filepath.Abs(filepath.Join(repository, name))
	if err != nil {
		t.Fatal(err)
	}
	return abs
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	name = filepath.Join(dir, name)
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func moduleJar(t *testing.T, module string) string {
	version := strings.TrimSpace(read(t, path(t, "VERSION")))
	return path(t, "sdk/java/"+module+"/target/mortise-"+module+"-"+version+".jar")
}

// classPath returns the jar of a Maven module and those of its dependencies.
func classPath(t *testing.T, module string) []string {
	target := path(t, "sdk/java/"+module+"/target")
	dependencies := filepath.SplitList(read(t, filepath.Join(target, "classpath")))
	return append(dependencies, moduleJar(t, module))
}

func java(classPath []string, args ...string) []string {
	return slices.Concat([]string{"java"}, jvmFlags, []string{"-cp", strings.Join(classPath, ":")}, args)
}

func start(t *testing.T, name string, env, args []string) *cluster.Process {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), env...)
	return cluster.StartProcess(t, name, cmd)
}

func jdbcURL(t *testing.T, db *sqltest.Postgres) string {
	return toJDBC(t, db.URL(t))
}

func toJDBC(t *testing.T, postgresURL string) string {
	u, err := url.Parse(postgresURL)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("jdbc:postgresql://%s%s?user=%s", u.Host, u.Path, u.User.Username())
}

// sec1Key returns a file with the admin's key in the format that OpenSSL and cert-manager write by default.
func sec1Key(t *testing.T, c *cluster.Cluster) string {
	files := c.ClientFiles(cluster.Admin)
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalECPrivateKey(pair.PrivateKey.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	return write(t, c.Dir, "sec1.pem", string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})))
}

var _ = sample.Add(TestJava)

// TestJava runs the JUnit tests with a plaintext node, a node with TLS and an access policy, and three databases. The
// flag -short omits the adapters, because ShedLock's provider tests have time limits that a busy machine can miss.
func TestJava(t *testing.T) {
	requireMaven(t)
	var modules []string
	if testing.Short() {
		modules = []string{"--projects=client"}
	} else {
		build(t)
	}
	secure := cluster.StartSecure(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "auth: {superusers: [admin]}\n"})
	env := secure.ClientEnv(cluster.Admin)
	run(t, env, cluster.Binary, "policy", "apply", "--yes",
		write(t, secure.Dir, "policy.yaml", fmt.Sprintf(javaPolicy, policy.HashToken(bearerToken))))

	junit(t, append(env, "TEST_TLS_ENDPOINT="+secure.URL(secure.HTTP, ""), "TEST_TOKEN="+bearerToken,
		"TEST_SEC1_KEY_FILE="+sec1Key(t, secure)), modules...)
}

// TestJavaFence runs only the client's tests of fences, for the flags -mysql and -fence-rows.
func TestJavaFence(t *testing.T) {
	requireMaven(t)
	junit(t, nil, "--projects=client", "-Dtest=Fence*Test")
}

// junit runs Maven's tests with a plaintext node and three databases.
func junit(t *testing.T, env []string, args ...string) {
	var postgres sqltest.Postgres
	defer postgres.Stop()
	var mysql sqltest.MySQLDialect
	defer mysql.Stop()
	driver, options := "mariadb", "&sslMode=disable" // the driver requires TLS by default, and the server has none
	if mysql.IsMySQL() {
		driver, options = "mysql", ""
	}
	plain, trips := cluster.Start(t, 1), postgres.CountRoundTrips(t)
	out, err := maven(append(env,
		"TEST_ENDPOINT="+plain.URL(plain.HTTP, ""), "MORTISE_BIN="+cluster.Binary,
		"TEST_JDBC_POSTGRES="+jdbcURL(t, &postgres),
		"TEST_JDBC_COUNTED="+toJDBC(t, trips.URL), "TEST_ROUND_TRIPS="+trips.CountURL,
		"TEST_JDBC_MYSQL=jdbc:"+driver+"://"+mysql.Addr(t)+"/test?user=root"+options,
		"TEST_JDBC_SQLITE=jdbc:sqlite:"+filepath.Join(t.TempDir(), "fence.db"),
		fmt.Sprint("TEST_FENCE_ROWS=", *fenceRows),
	), append([]string{"test", "--fail-at-end"}, args...)...)
	if err != nil || regexp.MustCompile(`Skipped: [1-9]`).MatchString(out) {
		t.Fatalf("a test failed or was skipped: %v\n%s", err, out)
	}
	t.Log(strings.Join(regexp.MustCompile(`(figure:|Tests run: .* in ).*`).FindAllString(out, -1), "\n"))
}

func TestJarsHaveTheLicence(t *testing.T) {
	build(t)
	for _, module := range []string{"client", "shedlock", "spring-integration", "spring-boot"} {
		jars := classPath(t, module)
		jar, err := zip.OpenReader(jars[len(jars)-1])
		if err != nil {
			t.Fatal(err)
		}
		if text, err := fs.ReadFile(jar, "META-INF/LICENSE"); string(text) != read(t, path(t, "LICENSE")) {
			t.Errorf("the jar of %s lacks the repository's LICENSE (%v)", module, err)
		}
		notice, _ := fs.ReadFile(jar, "META-INF/NOTICE")
		for _, library := range []string{"Jackson", "HttpComponents", "Java-WebSocket", "SLF4J"} {
			if module == "client" && !strings.Contains(string(notice), library) {
				t.Errorf("the client's jar lacks the notice of %s", library)
			}
		}
		jar.Close()
	}
}

// TestJavaGuide runs the programs and tests of the guides with the packaged jars.
func TestJavaGuide(t *testing.T) {
	build(t)
	guide, spring := read(t, path(t, "docs/use/java.md")), read(t, path(t, "docs/use/spring.md"))
	quickStart, dir := read(t, path(t, "docs/quickstart.md")), t.TempDir()
	// The client's jar must work without the libraries that it contains.
	shaded := regexp.MustCompile(`/(jackson-core|httpcore5|Java-WebSocket|slf4j)/`)
	client := slices.DeleteFunc(append(classPath(t, "client"), dir), shaded.MatchString)
	// The guide's application must start without the optional libraries.
	optional := regexp.MustCompile(`^(spring-(integration|jdbc|tx)|micrometer-core)`)
	boot := slices.DeleteFunc(append(classPath(t, "spring-boot"), dir), func(jar string) bool {
		return optional.MatchString(filepath.Base(jar))
	})
	javac := []string{"javac", "--release", "25", "-proc:none", "-d", dir,
		"-cp", strings.Join(slices.Concat(client, boot), ":")}
	programs := regexp.MustCompile("(?s)```java\n(.*?public class (\\w+).*?)```")
	for _, m := range append(programs.FindAllStringSubmatch(guide, -1), programs.FindStringSubmatch(spring)) {
		javac = append(javac, write(t, dir, m[2]+".java", m[1]))
	}
	blocks := regexp.MustCompile("(?s)```java\n(.*?)```")
	for _, block := range blocks.FindAllStringSubmatch(guide+quickStart, -1) {
		if m := regexp.MustCompile(`class (\w+Test|Main) `).FindStringSubmatch(block[1]); m != nil {
			javac = append(javac, write(t, dir, m[1]+".java", block[1]))
		}
	}
	for _, example := range []string{"Consumer.java", "Importer.java", "report/ReportTest.java"} {
		javac = append(javac, path(t, "ops/examples/java/"+example))
	}
	run(t, nil, javac...)
	properties := regexp.MustCompile("(?s)```properties\n(.*?)```").FindStringSubmatch(spring)[1]
	write(t, dir, "application.properties", properties)
	junit := java(boot, "org.junit.platform.console.ConsoleLauncher", "execute",
		"--select-class=LostLockTest", "--select-class=report.ReportTest")
	if out := run(t, []string{"MORTISE_BIN=" + cluster.Binary}, junit...); !strings.Contains(out, "2 tests succ") {
		t.Errorf("want two successful tests:\n%s", out)
	}

	c := cluster.Start(t, 1)
	env := []string{"MORTISE_HTTP_ENDPOINTS=" + c.URL(c.HTTP, "")}
	run(t, env, java(client, "Main")...)
	var db sqltest.Postgres
	defer db.Stop()
	payout := java(client, "Payout", jdbcURL(t, &db))
	if out := run(t, env, payout...); !strings.Contains(out, "paid with token") {
		t.Errorf("Payout printed %q", out)
	}
	run(t, db.Env(t), "psql", "-c", "UPDATE mortise_fence SET token = 9007199254740991")
	if out, err := try(env, payout...); err == nil || !strings.Contains(out, "StaleTokenException") {
		t.Errorf("with a stale token: got %v, want a StaleTokenException:\n%s", err, out)
	}
	if out := run(t, db.Env(t), "psql", "-Atc", "SELECT count(*) FROM payment"); out != "1\n" {
		t.Errorf("got %q payments, want 1", out)
	}
	module := moduleJar(t, "client")
	leader := java([]string{dir}, "--module-path", module, "--add-modules", "io.github.mortiselock", "Leader")
	start(t, "Leader", env, leader).WaitLog(t, "leading with token", stepTimeout)
	start(t, "Consumer", env, java(client, "Consumer")).WaitLog(t, "consuming partition", stepTimeout)
	report := start(t, "Report", env, java(boot, "report.Report", "--report.cron=* * * * * *"))
	report.WaitLog(t, "reporting with token", stepTimeout)

	importer := start(t, "Importer", env, java(client, "Importer"))
	importer.WaitLog(t, "importing batch", stepTimeout)
	syscall.Kill(c.Servers[0].PID(), syscall.SIGSTOP)
	importer.WaitLog(t, "pausing", stepTimeout)
	syscall.Kill(c.Servers[0].PID(), syscall.SIGCONT)
	importer.WaitLog(t, "(?s)pausing.*importing batch", stepTimeout)
}
