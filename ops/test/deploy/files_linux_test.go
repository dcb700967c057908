//go:build system

package deploy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

const repository = "../../.."

func TestMain(m *testing.M) {
	cluster.Binary = os.Getenv("MORTISE_BIN")
	if cluster.Binary == "" {
		fmt.Println("skipped: run make deploy-check")
		return
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func need(t *testing.T, tools ...string) {
	t.Helper()
	for _, tool := range tools {
		if _, err := exec.LookPath(tool); err != nil {
			t.Fatalf("%s is missing: run make deploy-check", tool)
		}
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(repository, path))
	must(t, err)
	return string(b)
}

// run returns the combined output of a command that must succeed.
func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
	return string(out)
}

func TestChecksums(t *testing.T) {
	out := run(t, filepath.Dir(cluster.Binary), "sha256sum", "--check", "--strict", "SHA256SUMS")
	if !strings.Contains(out, filepath.Base(cluster.Binary)+": OK") {
		t.Error(out)
	}
}

func TestSystemdUnit(t *testing.T) {
	need(t, "systemd-analyze")
	unit := filepath.Join(t.TempDir(), "mortise.service")
	text := strings.ReplaceAll(read(t, "ops/deploy/systemd/mortise.service"), entrypoint, cluster.Binary)
	must(t, os.WriteFile(unit, []byte(text), 0o644))
	// An unknown directive is only a warning.
	if out := run(t, "", "systemd-analyze", "verify", unit); strings.Contains(out, "mortise.service") {
		t.Error(out)
	}
	// The exposure ranges from 0 to 100.
	lines := strings.Split(strings.TrimSpace(run(t, "", "systemd-analyze", "security", "--offline=true",
		"--threshold=20", unit)), "\n")
	t.Log(lines[len(lines)-1])
}

// TestDockerfile checks that the containers of the other tests resemble the image.
func TestDockerfile(t *testing.T) {
	version := regexp.MustCompile(`(?m)^go (\d+\.\d+)`).FindStringSubmatch(read(t, "go.mod"))[1]
	for _, want := range []string{
		" golang:" + version + " ", "\nFROM scratch\n", fmt.Sprintf("\nUSER %d:%[1]d\n", imageUser),
		fmt.Sprintf("\nENTRYPOINT [%q]\n", entrypoint),
	} {
		if !strings.Contains(read(t, "ops/deploy/docker/Dockerfile"), want) {
			t.Errorf("the Dockerfile lacks %q", want)
		}
	}
}

// TestCompose runs the Mortise services of the compose file, and fetches the targets of its Prometheus.
func TestCompose(t *testing.T) {
	need(t, "docker-compose", "promtool")
	var project struct {
		Configs  map[string]struct{ File string }
		Volumes  map[string]struct{ External bool }
		Services map[string]struct {
			Image            string
			Command          []string
			Environment      map[string]string
			Configs, Volumes []struct{ Source, Target string }
		}
	}
	must(t, json.Unmarshal([]byte(run(t, repository, "docker-compose", "-f", "ops/deploy/compose/compose.yaml",
		"config", "--format", "json")), &project))
	n := newNetwork(t)
	containers, hosts := map[string]*container{}, map[string][]string{}
	for name, s := range project.Services {
		c, err := n.create(name)
		must(t, err)
		containers[name], hosts[c.ip] = c, []string{name}
		for _, config := range s.Configs {
			data, err := os.ReadFile(project.Configs[config.Source].File)
			must(t, err)
			must(t, c.write(config.Target, data, 0o644))
		}
		for _, v := range s.Volumes {
			_, err := c.attach("", v.Target)
			must(t, err)
			volume, named := project.Volumes[v.Source]
			if !named {
				t.Errorf("%s mounts %s of the host", name, v.Source)
			}
			if v.Target == s.Environment["XDG_STATE_HOME"] && !volume.External {
				t.Errorf("down -v would remove the lease file of %s", name)
			}
			// A new volume is writable only if the image has its directory.
			if dir := "/volume/" + filepath.Base(v.Target); s.Image == "mortise" &&
				!slices.Contains(strings.Fields(read(t, "ops/deploy/docker/stage.sh")), `"$1`+dir+`"`) {
				t.Errorf("the image lacks %s", v.Target)
			}
		}
	}
	must(t, n.setHosts(hosts))
	for name, s := range project.Services {
		var env []string
		for key, value := range s.Environment {
			env = append(env, key+"="+value)
		}
		if c := containers[name]; s.Image == "mortise" {
			must(t, c.start(c.command(env, s.Command...)))
		}
	}
	if status := containers["init"].proc.Wait(t, 2*time.Minute); status != 0 {
		t.Fatalf("init: exit status %d", status)
	}

	run(t, containers["prometheus"].root, "promtool", "check", "config", "etc/prometheus/prometheus.yml")
	scrape := read(t, "ops/deploy/compose/prometheus.yml")
	targets := regexp.MustCompile(`"(\w+):(\d+)"`).FindAllStringSubmatch(scrape, -1)
	if len(targets) != 3 {
		t.Fatalf("scrape targets: %v", targets)
	}
	for _, target := range targets {
		url := "http://" + containers[target[1]].ip + ":" + target[2]
		cluster.Eventually(t, time.Minute, target[1]+" to be ready", func() error { return n.get(url + "/readyz") })
		must(t, n.get(url+"/metrics"))
	}
}
