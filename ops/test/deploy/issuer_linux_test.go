//go:build system

package deploy

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// apiServer is a Kubernetes API server on loopback, with the default roles. As in a real cluster, its discovery
// document names another host for the keys than its issuer's URL does.
type apiServer struct{ dir, url string }

func startAPIServer(t *testing.T) apiServer {
	need(t, "etcd", "kube-apiserver", "kubectl")
	host, port, err := net.SplitHostPort(cluster.FreeAddr(t))
	must(t, err)
	s := apiServer{t.TempDir(), "https://" + net.JoinHostPort(host, port)}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	s.write(t, "accounts.key",
		string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	s.write(t, "tokens.csv", "secret,admin,admin,system:masters\n")
	start := func(name string, args ...string) {
		cmd := exec.Command(name, args...)
		cmd.Dir = s.dir
		cluster.StartProcess(t, name, cmd)
	}
	etcd := "http://" + cluster.FreeAddr(t)
	start("etcd", "--unsafe-no-fsync", "--listen-client-urls", etcd, "--advertise-client-urls", etcd,
		"--listen-peer-urls", "http://"+cluster.FreeAddr(t))
	start("kube-apiserver", "--etcd-servers", etcd, "--cert-dir", "api", "--bind-address", host, "--secure-port", port,
		"--advertise-address", host, "--endpoint-reconciler-type", "none", "--service-cluster-ip-range", "10.96.0.0/24",
		"--token-auth-file", "tokens.csv", "--authorization-mode", "RBAC", "--service-account-issuer", s.url,
		"--service-account-key-file", "accounts.key", "--service-account-signing-key-file", "accounts.key",
		"--external-hostname", "localhost")
	cluster.Eventually(t, time.Minute, "the API server", func() error {
		_, err := s.kubectl("get --raw /readyz")
		return err
	})
	return s
}

func (s apiServer) write(t *testing.T, name, text string) string {
	path := filepath.Join(s.dir, name)
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (s apiServer) kubectl(line string) ([]byte, error) {
	cmd := exec.Command("kubectl", strings.Fields("--kubeconfig /dev/null --cache-dir cache --token secret "+
		"--certificate-authority api/apiserver.crt --server "+s.url+" "+line)...)
	cmd.Dir = s.dir
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("kubectl %s: %w: %s", line, err, &errs)
	}
	return out, nil
}

// tokenFile creates a namespace with a service account, and returns the path of a token of that account.
func (s apiServer) tokenFile(t *testing.T, namespace, flags string) string {
	var out []byte
	for _, line := range []string{"namespace " + namespace, "serviceaccount app", "token app " + flags} {
		var err error
		out, err = s.kubectl("-n " + namespace + " create " + line)
		must(t, err)
	}
	return s.write(t, namespace+".token", string(out))
}

// TestKubernetesIssuer applies the policy of docs/operate/access.md, and follows its steps for service accounts.
func TestKubernetesIssuer(t *testing.T) {
	api := startAPIServer(t)
	pod := "MORTISE_AUTH_TOKEN_FILE=" + api.tokenFile(t, "payouts", "--audience mortise")
	c := cluster.StartSecure(t, cluster.NodeSpecs(1)...)
	without := c.Servers[0]
	with := c.StartGateway("edge", cluster.FreeAddr(t),
		fmt.Sprintf("auth: {issuer_token_file: %q}\n", api.tokenFile(t, "locks", "")))

	await := func(env []string, at *cluster.Server, line string, want ...string) {
		t.Helper()
		cluster.Eventually(t, 30*time.Second, line, func() error {
			out, errs, _ := cluster.CLI(t, append(env, "MORTISE_ENDPOINTS="+at.GRPC), strings.Fields(line)...)
			for _, part := range want {
				if !strings.Contains(out+errs, part) {
					return fmt.Errorf("%q is missing from: %s%s", part, out, errs)
				}
			}
			t.Logf("%s: %s%s", line, out, errs)
			return nil
		})
	}
	admin, asPod := c.ClientEnv(cluster.Admin), append(c.ClientEnv(""), pod)
	_, documented, _ := strings.Cut(read(t, "docs/operate/access.md"), "```yaml\n")
	documented, _, _ = strings.Cut(documented, "```")
	apply := func(issuer string) {
		text := strings.Replace(documented, "https://kubernetes.default.svc.cluster.local", issuer, 1)
		await(admin, without, "policy apply --yes "+api.write(t, "policy.yaml", text), "is in force")
	}

	const hint = "let the gateway fetch the issuer's keys"
	apply(api.url)
	await(asPod, with, "lock show payouts/7", "does not trust the issuer's certificate", hint)

	ca, err := os.ReadFile(filepath.Join(api.dir, "api/apiserver.crt"))
	must(t, err)
	apply(fmt.Sprintf("%s\n    ca: %q", api.url, ca))
	await(asPod, with, "lock run payouts/7 -- echo held by the pod", "held by the pod\n")
	await(asPod, without, "lock show payouts/7", "HTTP 403", "auth.issuer_token_file", hint)
	await(asPod, without, "lock run --timeout 2s payouts/7 -- true", "payouts/7: the signing keys", "HTTP 403", hint)
	cluster.Eventually(t, time.Minute, "the finding", func() error {
		cluster.CLI(t, append(asPod, "MORTISE_ENDPOINTS="+without.GRPC), "lock", "show", "payouts/7")
		out, _, _ := cluster.CLI(t, admin, "cluster", "diagnose")
		if !strings.Contains(out, "auth.issuer_token_file") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}
