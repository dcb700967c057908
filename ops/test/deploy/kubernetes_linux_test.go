package deploy

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

const kubeconfig = `apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: %q, certificate-authority: ca.crt}}]
users: [{name: test, user: {client-certificate: tls.crt, client-key: tls.key}}]
`

// apiClient calls a Kubernetes API server.
type apiClient struct {
	url    string
	client http.Client
}

// startControlPlane starts etcd, an API server and the controllers that the chart needs, and sets $KUBECONFIG.
func startControlPlane(t *testing.T) *apiClient {
	need(t, "etcd", "kube-apiserver", "kube-controller-manager")
	dir, etcd, peer := t.TempDir(), "http://"+cluster.FreeAddr(t), "http://"+cluster.FreeAddr(t)
	address := cluster.FreeAddr(t)
	_, port, _ := net.SplitHostPort(address)
	ca, err := certauth.NewCA("kubernetes", time.Hour)
	must(t, err)
	pair, err := ca.IssueNode("admin", []string{"127.0.0.1"}, time.Hour) // for both the server and its clients
	must(t, err)
	cert, err := pair.TLS()
	must(t, err)
	api := &apiClient{url: "https://" + address}
	api.client = http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{cert}},
	}}
	file := func(name string) string { return filepath.Join(dir, name) }
	must(t, errors.Join(pair.Write(file("tls.crt"), file("tls.key")), os.WriteFile(file("ca.crt"), ca.Cert, 0o600),
		os.WriteFile(file("config"), fmt.Appendf(nil, kubeconfig, api.url), 0o600)))
	t.Setenv("KUBECONFIG", file("config"))
	t.Setenv("KUBECACHEDIR", file("cache"))

	start := func(line string) {
		args := strings.Fields(line)
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir = dir
		cluster.StartProcess(t, args[0], cmd)
	}
	start("etcd --data-dir etcd --unsafe-no-fsync --log-level error --listen-client-urls " + etcd +
		" --advertise-client-urls " + etcd + " --listen-peer-urls " + peer)
	start("kube-apiserver --etcd-servers " + etcd + " --bind-address 127.0.0.1 --secure-port " + port + `
		--advertise-address 127.0.0.1 --endpoint-reconciler-type none --service-cluster-ip-range 10.78.0.0/24
		--tls-cert-file tls.crt --tls-private-key-file tls.key --client-ca-file ca.crt --authorization-mode AlwaysAllow
		--service-account-issuer test --service-account-key-file tls.crt --service-account-signing-key-file tls.key`)
	cluster.Eventually(t, 3*time.Minute, "the API server", func() error { return api.do("GET", "/readyz", nil, nil) })
	start(`kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false
		--controllers statefulset,deployment,replicaset,job,disruption,serviceaccount,pvc-protection`)
	return api
}

// do sends a request with an optional JSON body, and decodes the response into result unless that is nil.
func (a *apiClient) do(method, path string, body, result any) error {
	data, _ := json.Marshal(body)
	q, err := http.NewRequest(method, a.url+path, bytes.NewReader(data))
	if err != nil {
		return err
	}
	q.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		q.Header.Set("Content-Type", "application/merge-patch+json")
	}
	r, err := a.client.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	data, err = io.ReadAll(r.Body)
	switch {
	case r.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s: %s", method, path, r.Status, data)
	case err != nil || result == nil:
		return err
	}
	return json.Unmarshal(data, result)
}
