//go:build system

package security

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestDevSecure uses a secure dev cluster with the environment that it prints, and with typical mistakes.
func TestDevSecure(t *testing.T) {
	dir, addr := t.TempDir(), cluster.FreeAddr(t)
	start := func(flags ...string) (*cluster.Process, []string) {
		dev := cluster.StartProcess(t, "mortise dev", exec.Command(cluster.Binary, append([]string{
			"dev", "--nodes", "1", "--data", dir, "--grpc", addr, "--http", cluster.FreeAddr(t)}, flags...)...))
		var env []string
		log := dev.WaitLog(t, `is ready.*https://`, time.Minute)
		for _, m := range regexp.MustCompile(`export (\w+)='(.*)'`).FindAllStringSubmatch(log, -1) {
			env = append(env, m[1]+"="+m[2])
		}
		return dev, env
	}
	dev, _ := start("--secure")
	dev.Signal(syscall.SIGTERM)
	dev.Wait(t, 30*time.Second)
	dev, env := start() // the data directory stays secure

	node, err := config.Load(config.Sources{File: filepath.Join(dir, "n1", "config.yaml")})
	if err != nil {
		t.Fatal(err)
	}
	checkConsoleToken(t, dir, dev.WaitLog(t, "is ready", time.Minute))
	if out, _, _ := cluster.CLI(t, env, "cluster", "diagnose"); strings.Contains(out, "auth.superusers") {
		t.Errorf("the servers have different superusers:\n%s", out)
	}
	foreign := t.TempDir()
	const show = "lock show --request-timeout 2s x "
	for _, c := range []struct {
		line   string
		status int
		want   string // regular expression
	}{
		{"lock run x -- echo held", 0, "held"},
		{"cluster status", 0, ""},
		{"bench pairs --workers 2 --clients 1 --duration 100ms", 0, ""},
		{"bench pairs --workers 2 --clients 1 --duration 100ms --warm-up 0s --transport http", 0, ""},
		{"cert create-client eve --dir " + foreign, 78, "create-ca"},
		{"cert create-ca --dir " + foreign, 0, "valid until"},
		{"cert create-ca --dir " + foreign, 1, "already contains a CA"},
		{"cert create-client eve --dir " + foreign, 0, "client-eve.crt"},
		{"cert create-client eve --dir " + foreign, 1, "--overwrite"},
		{"cert create-client peer.mortise.internal --dir " + foreign, 2, "reserved"},
		{"cert create-node n1 host:7420 --dir " + foreign, 2, "without a port"},
		{show + "--ca-file= --cert-file= --key-file=", 69, "if the endpoint uses TLS"},
		{show + "--ca-file " + foreign + "/ca.crt", 69, "not trusted.*unknown authority"},
		{show + "--server-name other", 69, "not trusted.*not other"},
		// With TLS 1.3, the client's first write can fail before it reads the alert.
		{show + "--cert-file " + foreign + "/client-eve.crt --key-file " + foreign + "/client-eve.key",
			69, "--cert-file"},
		{show + "--key-file " + foreign + "/client-eve.key", 78, "does not match"},
		{"lock run --ca-file absent x -- true", 78, "no such file"},
		{"cluster status --request-timeout 2s --endpoints " + node.Listen, 69, "--cert-file"},
	} {
		out, errs, status := cluster.CLI(t, env, strings.Fields(c.line)...)
		if status != c.status || !regexp.MustCompile(c.want).MatchString(out+errs) {
			t.Errorf("mortise %s: exit status %d, want %d and %q:\n%s%s", c.line, status, c.status, c.want, out, errs)
		}
	}

	for _, kv := range env {
		name, value, _ := strings.Cut(kv, "=")
		t.Setenv(name, value)
	}
	cfg, err := mortise.ConfigFromEnv()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := e2e.OpenWith(t, cfg).TryLock(t.Context(), "x"); err != nil {
		t.Error(err)
	}
}
