package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/sdk/redislock"
	"github.com/redis/go-redis/v9"
)

// Redis is a redis-server process without persistence. It is killed at the end of the test.
type Redis struct {
	Addr string
	Proc *Process
	// Admin is a client with all permissions.
	Admin *redis.Client

	args []string
}

// StartRedis starts a primary without authentication or TLS.
func StartRedis(t *testing.T) *Redis { return startRedis(t, redis.Options{}, "port %s\nsave ''\n") }

// startRedis starts a server and waits until it responds to admin. config has a %s for the port.
func startRedis(t *testing.T, admin redis.Options, config string, flags ...string) *Redis {
	t.Helper()
	if _, err := exec.LookPath("redis-server"); err != nil {
		t.Skip("install Redis to enable (apt-get install redis-server): redis-server was not found")
	}
	admin.Addr, admin.DialerRetries = FreeAddr(t), 1
	_, port, _ := net.SplitHostPort(admin.Addr)
	dir := t.TempDir()
	file := writeFile(t, dir, "redis.conf", fmt.Sprintf("bind 127.0.0.1\ndir %q\n"+config, dir, port))
	r := &Redis{Addr: admin.Addr, Admin: redis.NewClient(&admin), args: append([]string{file}, flags...)}
	t.Cleanup(func() { r.Admin.Close() })
	r.Restart(t)
	return r
}

// Restart starts a killed server, which has no keys, and waits until it responds.
func (r *Redis) Restart(t *testing.T) {
	t.Helper()
	r.Proc = StartProcess(t, "redis-server "+r.Addr, exec.Command("redis-server", r.args...))
	Eventually(t, 30*time.Second, "redis-server to listen", func() error {
		conn, err := net.Dial("tcp", r.Addr)
		if err != nil {
			return err
		}
		conn.Close()
		return r.Admin.Ping(t.Context()).Err()
	})
}

// Do runs a command as the admin.
func (r *Redis) Do(t *testing.T, command ...any) {
	t.Helper()
	if err := r.Admin.Do(context.Background(), command...).Err(); err != nil {
		t.Fatalf("%v at %s: %v", command, r.Addr, err)
	}
}

// SentinelGroup is a Sentinel with two primaries, "a" and "b". Only "a" has a replica. All servers require a password
// and a client certificate.
type SentinelGroup struct {
	// Config is for a client with only the permissions that package redislock documents.
	Config redislock.Config
	// ServerConfig is the same as the redis section of a server's configuration.
	ServerConfig string

	primary, replica, sentinel *Redis
}

const (
	secureRedisConfig = `port 0
tls-port %%s
tls-cert-file %[1]q
tls-key-file %[1]q
tls-ca-cert-file %[1]q
tls-replication yes
requirepass admin-secret
`
	dataConfig = `save ''
masterauth admin-secret
repl-diskless-sync-delay 0
user locks on >locks-secret ~* +set +get +del +pttl +pexpire +eval +ping +select
`
	// The Sentinel never fails over by itself, which a busy machine could otherwise provoke.
	monitorConfig = `sentinel monitor %[1]s %[2]s 1
sentinel auth-pass %[1]s admin-secret
sentinel down-after-milliseconds %[1]s 600000
`
	redisSection = `redis:
  primaries: [a, b]
  sentinels: [%q]
  username: locks
  password_file: %q
  sentinel_password_file: %q
  db: 3
  timeout_ms: 1500
  tls: true
  ca_file: %[4]q
  cert_file: %[4]q
  key_file: %[4]q
`
)

// StartSentinelGroup starts the servers and waits until the replica is in sync.
func StartSentinelGroup(t *testing.T) *SentinelGroup {
	t.Helper()
	dir := t.TempDir()
	pemText, clientTLS := redisCredentials(t)
	pemFile := writeFile(t, dir, "redis.pem", pemText)
	secure := fmt.Sprintf(secureRedisConfig, pemFile)
	admin := redis.Options{Password: "admin-secret", TLSConfig: clientTLS}
	hostPort := func(r *Redis) string { return strings.Replace(r.Addr, ":", " ", 1) }

	g := &SentinelGroup{primary: startRedis(t, admin, secure+dataConfig)}
	other := startRedis(t, admin, secure+dataConfig)
	g.replica = startRedis(t, admin, secure+dataConfig+"replicaof "+hostPort(g.primary)+"\n")
	g.replica.Proc.WaitLog(t, "Finished with success", 30*time.Second)
	g.sentinel = startRedis(t, admin, secure+fmt.Sprintf(monitorConfig, "a", hostPort(g.primary))+
		fmt.Sprintf(monitorConfig, "b", hostPort(other)), "--sentinel")
	g.sentinel.Proc.WaitLog(t, `\+slave slave`, 30*time.Second)

	g.Config = redislock.Config{
		Primaries: []string{"a", "b"}, Sentinels: []string{g.sentinel.Addr}, DB: 3, TLS: clientTLS,
		Username: "locks", Password: "locks-secret", SentinelPassword: "admin-secret", Timeout: 5 * time.Second,
	}
	g.ServerConfig = fmt.Sprintf(redisSection, g.sentinel.Addr, writeFile(t, dir, "password", "locks-secret\n"),
		writeFile(t, dir, "sentinel-password", "admin-secret\n"), pemFile)
	return g
}

// StopReplication disconnects the replica of "a", so that it misses all later writes.
func (g *SentinelGroup) StopReplication(t *testing.T) {
	g.replica.Do(t, "CONFIG", "SET", "masterauth", "wrong")
	g.primary.Do(t, "CLIENT", "KILL", "TYPE", "replica")
}

// Failover kills the primary of "a" and waits until the Sentinel has promoted its replica.
func (g *SentinelGroup) Failover(t *testing.T) {
	g.primary.Proc.Kill()
	Eventually(t, 30*time.Second, "the failover to start", func() error {
		return g.sentinel.Admin.Do(t.Context(), "SENTINEL", "FAILOVER", "a").Err()
	})
	g.sentinel.Proc.WaitLog(t, `\+switch-master a`, time.Minute)
}

func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// redisCredentials returns one PEM text with a certificate for 127.0.0.1, its CA and its key, and a configuration
// that presents the certificate and trusts the CA.
func redisCredentials(t *testing.T) (string, *tls.Config) {
	t.Helper()
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	ca, err := certauth.NewCA("Redis test CA", CertValidity)
	check(err)
	pair, err := ca.IssueNode("redis", []string{"127.0.0.1"}, CertValidity)
	check(err)
	cert, err := pair.TLS()
	check(err)
	config := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca.Cert)
	return string(pair.Cert) + string(ca.Cert) + string(pair.Key), config
}
