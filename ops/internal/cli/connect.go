package cli

import (
	"cmp"
	"context"
	"crypto/tls"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// clientVariables are the environment variables that configure the connection to a cluster.
var clientVariables = []string{
	"MORTISE_ENDPOINTS", "MORTISE_CLUSTER_ID",
	"MORTISE_TLS", "MORTISE_CA_FILE", "MORTISE_CERT_FILE", "MORTISE_KEY_FILE", "MORTISE_SERVER_NAME",
	"MORTISE_AUTH_TOKEN", "MORTISE_AUTH_TOKEN_FILE", "MORTISE_ALLOW_PLAINTEXT_TOKEN",
}

// tlsFlags holds the TLS options of commands that connect to a cluster.
type tlsFlags struct {
	enabled             bool
	files               mortise.TLSFiles
	allowPlaintextToken bool
}

func (t *tlsFlags) register(f *pflag.FlagSet) {
	f.StringVar(&t.files.CA, "ca-file", "", "use TLS and trust these CAs (default $MORTISE_CA_FILE)")
	f.StringVar(&t.files.Cert, "cert-file", "", "client certificate (default $MORTISE_CERT_FILE)")
	f.StringVar(&t.files.Key, "key-file", "", "private key of --cert-file (default $MORTISE_KEY_FILE)")
	f.StringVar(&t.files.ServerName, "server-name", "",
		"name in the gateways' certificates (default $MORTISE_SERVER_NAME or the host)")
	f.BoolVar(&t.enabled, "tls", false, "use TLS, by default with the system's CAs (default $MORTISE_TLS)")
	f.BoolVar(&t.allowPlaintextToken, "allow-plaintext-token", false,
		"send the token without TLS, as in a mesh (default $MORTISE_ALLOW_PLAINTEXT_TOKEN)")
	for _, name := range []string{"ca-file", "cert-file", "key-file"} {
		_ = cobra.MarkFlagFilename(f, name) // fails only for unknown flags
	}
}

// resolve fills in unset flags from the environment. Any TLS option enables TLS.
func (t *tlsFlags) resolve(f *pflag.FlagSet, getenv func(string) string) error {
	for flag, variable := range map[string]string{
		"ca-file": "MORTISE_CA_FILE", "cert-file": "MORTISE_CERT_FILE", "key-file": "MORTISE_KEY_FILE",
		"server-name": "MORTISE_SERVER_NAME", "tls": "MORTISE_TLS",
		"allow-plaintext-token": "MORTISE_ALLOW_PLAINTEXT_TOKEN",
	} {
		text := getenv(variable)
		if text == "" || f.Changed(flag) {
			continue
		}
		if err := f.Lookup(flag).Value.Set(text); err != nil {
			return Usagef("mortise help", "%s %v", variable, err)
		}
	}
	t.enabled = t.enabled || t.files != mortise.TLSFiles{}
	return nil
}

// load returns nil for plaintext. Commands that do not connect never read the files.
func (t *tlsFlags) load() (*tls.Config, error) {
	if !t.enabled {
		return nil, nil
	}
	config, err := t.files.Load()
	if err != nil {
		return nil, Errorf(BadConfig, "check --ca-file, --cert-file and --key-file, or their environment variables",
			"TLS: %w", err)
	}
	return config, nil
}

// BearerToken returns the user's token, if any. No flag takes the token itself, because other users can read a
// process's arguments.
func (a *App) BearerToken() loadgen.BearerToken {
	return loadgen.BearerToken{
		File: cmp.Or(a.tokenFile, a.getenv("MORTISE_AUTH_TOKEN_FILE")), Value: a.getenv("MORTISE_AUTH_TOKEN"),
		AllowPlaintext: a.tls.allowPlaintextToken,
	}
}

// receiveWindow lets a large response arrive in one round trip. gRPC's default window starts at 64 KB, which is less
// than a page of a listing.
const receiveWindow = 4 << 20

// dial returns a connection to a gateway for short-lived calls.
func (a *App) dial(to target) (*grpc.ClientConn, error) {
	config, err := a.tls.load()
	if err != nil {
		return nil, err
	}
	opts := append(to.dialOptions(),
		grpc.WithInitialWindowSize(receiveWindow), grpc.WithInitialConnWindowSize(receiveWindow))
	if token := a.BearerToken().Credentials(); token != nil {
		opts = append(opts, grpc.WithPerRPCCredentials(token))
	}
	return rpc.DialGateway(to.endpoint, config, opts...)
}

// Serving reports whether the first endpoint reaches the leader of a shard. It verifies the gateway's certificate, but
// presents no credentials.
func (a *App) Serving(ctx context.Context) bool {
	anonymous := a.tls
	anonymous.files.Cert, anonymous.files.Key = "", ""
	config, err := anonymous.load()
	if err != nil {
		return false
	}
	cc, err := rpc.DialGateway(a.Endpoints[0], config)
	if err != nil {
		return false
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, rpc.ConnectTimeout)
	defer cancel()
	r, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{})
	return err == nil && r.Status == healthpb.HealthCheckResponse_SERVING
}

// SDKConfig returns the SDK configuration with which commands open sessions.
func (a *App) SDKConfig() (mortise.Config, error) {
	cfg := mortise.Config{Endpoints: a.Endpoints, ClusterID: a.clusterID, Credentials: a.BearerToken().Credentials()}
	if a.tls.enabled {
		cfg.TLSFiles = &a.tls.files
	}
	_, err := a.tls.load()
	return cfg, err
}
