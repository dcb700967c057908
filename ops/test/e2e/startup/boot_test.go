//go:build system

package startup

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/pki"
)

// postdate makes a server's certificate start at the given time, as if the server's clock were behind.
func postdate(t *testing.T, c *cluster.Cluster, s *cluster.Server, start time.Time) {
	ca := e2e.Must(c.CA.TLS())(t)
	leaf := e2e.Must(pki.ParseCertificates(e2e.Must(os.ReadFile(s.TLS.CertFile))(t)))(t)[0]
	leaf.NotBefore = start
	der := e2e.Must(x509.CreateCertificate(rand.Reader, leaf, ca.Leaf, leaf.PublicKey, ca.PrivateKey))(t)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	if err := atomicfile.Write(s.TLS.CertFile, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// A node waits for its key file, then for its certificate, and then for its clock to reach that certificate's start.
func TestBootWaitsForFilesAndClock(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.NewSecure(t)
	s := c.AddNodes(cluster.NodeSpec{Name: "n1"})[0]
	rename := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	postdate(t, c, s, time.Now().Add(time.Hour))
	rename(s.ClusterKeyFile, s.ClusterKeyFile+".late")
	rename(s.TLS.CertFile, s.TLS.CertFile+".late")
	c.Launch(s)
	s.Proc.WaitLog(t, "waiting to start.*cluster_key_file.*no such file", time.Minute)
	rename(s.ClusterKeyFile+".late", s.ClusterKeyFile)
	s.Proc.WaitLog(t, "waiting to start.*node.crt: no such file", time.Minute)
	rename(s.TLS.CertFile+".late", s.TLS.CertFile)
	s.Proc.WaitLog(t, "waiting to start.*not valid before", time.Minute)
	if _, errs, status := cluster.CLI(t, nil, "server", "check-config", "--config", s.ConfigFile); status != 78 {
		t.Errorf("check-config: exit status %d, want 78: %s", status, errs)
	}
	postdate(t, c, s, time.Now().Add(3*time.Second))
	c.Init("--shards=1")
	c.WaitReady(s)
}

// A server waits for an address that its host does not have yet, and stops cleanly meanwhile.
func TestBootWaitsForAddresses(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	for setting, want := range map[string]string{
		"MORTISE_LISTEN=192.0.2.1:7422":              "listen: cannot listen on 192.0.2.1:7422",
		"MORTISE_LISTEN=[fe80::1%late9]:7422":        "listen: the host has no network interface late9",
		"MORTISE_METRICS_LISTEN=late.invalid:7424":   "metrics_listen: cannot listen on late.invalid:7424",
		"MORTISE_GOSSIP_ADVERTISE=late.invalid:7423": "gossip.advertise",
	} {
		c := cluster.New(t)
		s := c.AddNodes(cluster.NodeSpec{Name: "n1"})[0]
		s.Env = []string{setting, "MORTISE_INSECURE=true", "RES_OPTIONS=timeout:1 attempts:1"}
		c.Launch(s)
		s.Proc.WaitLog(t, "waiting to start.*"+want, time.Minute)
		c.Signal(syscall.SIGTERM, s)
		if status := s.Proc.Wait(t, time.Minute); status != 0 {
			t.Errorf("%s: exit status %d after SIGTERM", setting, status)
		}
	}
}

// A node waits for the target of a symbolic link in the path of its data directory.
func TestBootWaitsForDataVolume(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	for _, below := range []string{"/", "/mortise/n1"} {
		c := cluster.New(t)
		s := c.AddNodes(cluster.NodeSpec{Name: "n1"})[0]
		link, volume := filepath.Join(c.Dir, "link"), filepath.Join(c.Dir, "volume")
		if err := os.Symlink(volume, link); err != nil {
			t.Fatal(err)
		}
		s.Env = []string{"MORTISE_DATA_DIR=" + link + below}
		c.Launch(s)
		s.Proc.WaitLog(t, "waiting to start.*data_dir", time.Minute)
		if err := os.Mkdir(volume, 0o700); err != nil {
			t.Fatal(err)
		}
		c.Init("--shards=1")
		c.WaitReady(s)
	}
}

// The service manager restarts a server unless it exits with 78, and the file may be on a volume that is mounted late.
func TestMissingConfigFileIsNotInvalid(t *testing.T) {
	_, errs, status := cluster.CLI(t, nil, "server", "run", "--config", filepath.Join(t.TempDir(), "late.yaml"))
	if status != 1 {
		t.Errorf("exit status %d, want 1: %s", status, errs)
	}
}
