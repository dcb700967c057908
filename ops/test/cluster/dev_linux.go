package cluster

import (
	"cmp"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// StartDev starts a cluster with `mortise dev --processes`, to which it passes args.
func StartDev(t *testing.T, nodes int, args ...string) *Cluster {
	t.Helper()
	c := New(t)
	c.GRPC, c.HTTP = FreeAddr(t), FreeAddr(t)
	args = append([]string{"dev", "--processes", "--nodes", fmt.Sprint(nodes), "--data", c.Dir, "--grpc", c.GRPC,
		"--http", c.HTTP}, args...)
	started := time.Now()
	dev := StartProcess(t, "mortise dev", exec.Command(Binary, args...))
	t.Cleanup(c.killAll) // kill the nodes before their parent
	log := dev.WaitLog(t, `\bready\b`, time.Minute)
	t.Logf("mortise dev with %d nodes was ready after %v", nodes, time.Since(started).Round(time.Millisecond))
	printed := commandLines(log)
	pids, err := filepath.Glob(filepath.Join(c.Dir, "*", "pid"))
	if err != nil || len(pids) != nodes {
		t.Fatalf("%d pid files under %s, want %d (%v)", len(pids), c.Dir, nodes, err)
	}
	for _, file := range pids {
		dir := filepath.Dir(file)
		pid, err := ReadPID(file)
		if err != nil {
			t.Fatal(err)
		}
		i := slices.IndexFunc(printed, func(cfg string) bool { return strings.HasPrefix(cfg, dir+"/") })
		if i < 0 {
			t.Fatalf("mortise dev printed no command line `… server run --config %s/…`; it printed:\n%s", dir, log)
		}
		c.add(printed[i]).pid.Store(int64(pid))
	}
	slices.SortFunc(c.Servers, func(a, b *Server) int { return cmp.Compare(a.Name, b.Name) })
	return c
}

var commandLine = regexp.MustCompile(`mortise\S* server run --config[ =](\S+)`)

// commandLines returns the config file paths in the command lines that `mortise dev --processes` printed.
func commandLines(log string) []string {
	var out []string
	for _, m := range commandLine.FindAllStringSubmatch(log, -1) {
		if path := strings.Trim(m[1], `'"`); !slices.Contains(out, path) {
			out = append(out, path)
		}
	}
	return out
}
