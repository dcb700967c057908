package devcmd

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/cli/servercmd"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/servertls"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// devClient is the name in the client certificate of a secure dev cluster.
const devClient = "admin"

// devPolicy returns the first policy of a secure dev cluster.
func devPolicy() *placementv1.Policy {
	return &placementv1.Policy{Identities: []*placementv1.Identity{{
		Name: devClient, Certificates: []string{devClient},
		Grants: []*placementv1.Grant{{Prefix: new(""), Verbs: []string{"acquire", "read", "force", "admin"}}},
	}}}
}

func (f *devFlags) certs() servercmd.CertDir {
	return servercmd.CertDir(filepath.Join(f.data, "certs"))
}

// scheme returns the URL scheme of the cluster's HTTP listeners.
func (f *devFlags) scheme() string {
	if f.secure {
		return "https"
	}
	return "http"
}

// issueCerts creates the CA of a secure cluster if there is none. It issues new leaf certificates on every start, so
// that they never expire and always match --grpc and --http. All servers share one.
func (f *devFlags) issueCerts() error {
	hosts := []string{"localhost", "127.0.0.1", "::1"}
	for _, address := range []string{f.grpc, f.http} {
		host, _, _ := net.SplitHostPort(address) // validated by check
		hosts = append(hosts, host)
	}
	return f.certs().IssueDev(hosts, devClient)
}

func (f *devFlags) tokenFile() string { return filepath.Join(f.data, "console.token") }

// loadToken reads or creates the bearer token for the console, which is easier to give to a browser than a client
// certificate. The token outlasts a restart, because the stored configurations of the nodes list its hash.
func (f *devFlags) loadToken() error {
	text, err := textfile.ReadFile(f.tokenFile(), textfile.MaxToken)
	if errors.Is(err, fs.ErrNotExist) {
		text = []byte(cli.NewToken() + "\n")
		err = atomicfile.Write(f.tokenFile(), text, 0o600)
	}
	f.tokenHash = policy.HashToken(strings.TrimSpace(string(text))).String()
	return err
}

// signInHint returns the text that follows the console's URL.
func (f *devFlags) signInHint() string {
	if !f.secure {
		return ""
	}
	return " (sign in with the token in " + f.tokenFile() + ")"
}

// serverConfig returns the settings that all servers of the cluster share.
func (f *devFlags) serverConfig() config.Config {
	c := config.Default()
	c.ClusterKeyFile = filepath.Join(f.data, "key")
	if f.secure {
		c.TLS.CAFile, _ = f.certs().Files("ca")
		c.TLS.CertFile, c.TLS.KeyFile = f.certs().Files("node-dev")
		c.Auth.Superusers = []string{devClient, f.tokenHash}
	}
	return c
}

// peerTLS returns the configuration with which to dial a node's internal listener, or nil for plaintext.
func peerTLS(c config.TLS) (*tls.Config, error) {
	if !c.Enabled() {
		return nil, nil
	}
	source, err := servertls.Open(c.Files(), slog.New(slog.DiscardHandler))
	return source.PeerDialer(), err
}

// printClientEnv prints the shell commands that configure a client of a secure cluster.
func (f *devFlags) printClientEnv(w io.Writer) {
	ca, _ := f.certs().Files("ca")
	cert, key := f.certs().Files("client-" + devClient)
	for _, v := range [][2]string{{"ENDPOINTS", f.grpc}, {"CA_FILE", ca}, {"CERT_FILE", cert}, {"KEY_FILE", key}} {
		fmt.Fprintf(w, "export MORTISE_%s='%s'\n", v[0], strings.ReplaceAll(v[1], "'", `'\''`))
	}
}
