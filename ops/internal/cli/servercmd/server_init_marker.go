package servercmd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/proto/pki"
	"github.com/mortise-lock/mortise/proto/textfile"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// serviceAccountDir is where Kubernetes mounts a pod's credentials.
	serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"
	markerTimeout     = time.Minute
	maxErrorBytes     = 1024
)

// markerManifest has no labels and no owner, so that neither Helm nor a GitOps tool deletes it with the release.
const markerManifest = `apiVersion: v1
kind: ConfigMap
metadata:
  name: %q
data:
  note: While this marker exists, a new Mortise cluster waits for the leases of the previous one.
`

// awaitAccess waits until the node accepts the job's credentials for a dry run. The job repeats with upgrades, when its
// secret may have expired or been deleted, so a serving cluster counts as initialized without them. Credentials are
// tried first, because only they can complete an interrupted init.
func (a app) awaitAccess(ctx context.Context, dryRun *placementv1.InitRequest) error {
	_, err := a.Poll(ctx, a.WaitLimit(), func() (string, error) {
		_, err := a.Placement.Init(ctx, dryRun)
		switch {
		case err == nil, AwaitsLeases(err), status.Code(err) == codes.FailedPrecondition:
			return "", nil
		case cli.Is(err, cli.BadConfig, cli.Denied, cli.Unreachable) && a.Serving(ctx):
			return "", status.Error(codes.AlreadyExists, "the cluster is serving")
		}
		return cli.PendingIf(cli.Is(err, cli.BadConfig, cli.Unreachable), err)
	})
	return err
}

// createMarker creates a ConfigMap in the namespace of this pod, and reports whether it already existed. It uses
// server-side apply, which does both in one atomic request, and which a role can permit for a single name.
func createMarker(ctx context.Context, name string) (existed bool, err error) {
	namespace, namespaceErr := textfile.ReadFile(filepath.Join(serviceAccountDir, "namespace"), textfile.MaxToken)
	token, tokenErr := textfile.ReadToken(filepath.Join(serviceAccountDir, "token"))
	ca, caErr := pki.ReadFile(filepath.Join(serviceAccountDir, "ca.crt"))
	if err := errors.Join(namespaceErr, tokenErr, caErr); err != nil {
		return false, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return false, errors.New("the service account's ca.crt contains no certificate")
	}

	target := url.URL{
		Scheme:   "https",
		Host:     net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")),
		Path:     fmt.Sprintf("/api/v1/namespaces/%s/configmaps/%s", namespace, name),
		RawQuery: "fieldManager=mortise&force=true",
	}
	manifest := strings.NewReader(fmt.Sprintf(markerManifest, name))
	req, err := http.NewRequestWithContext(ctx, http.MethodPatch, target.String(), manifest)
	if err != nil {
		return false, err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Content-Type", "application/apply-patch+yaml")

	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport, Timeout: markerTimeout}
	resp, err := client.Do(req)
	if err != nil {
		return false, err
	}
	defer func() { _ = resp.Body.Close() }()
	switch resp.StatusCode {
	case http.StatusCreated:
		return false, nil
	case http.StatusOK:
		return true, nil
	default:
		body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes)) // the status suffices without it
		return false, fmt.Errorf("the Kubernetes API responded with %s: %s", resp.Status, body)
	}
}
