package mortise

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// ConfigFromEnv returns a Config from the environment variables that the mortise command also reads:
//
//	MORTISE_ENDPOINTS     Endpoints, separated by commas; default 127.0.0.1:7420
//	MORTISE_CLUSTER_ID    ClusterID
//	MORTISE_CA_FILE       TLSFiles.CA
//	MORTISE_CERT_FILE     TLSFiles.Cert
//	MORTISE_KEY_FILE      TLSFiles.Key
//	MORTISE_SERVER_NAME   TLSFiles.ServerName
//	MORTISE_TLS           "true" enables TLS even if none of the four variables above is set
//
// MORTISE_AUTH_TOKEN_FILE or else MORTISE_AUTH_TOKEN sets Credentials; see [BearerTokenFile] and [BearerToken].
// MORTISE_ALLOW_PLAINTEXT_TOKEN sets AllowPlaintextToken, and must be true, 1, false, 0 or empty.
//
// The error wraps [ErrInvalid] if a boolean variable has another value. [Open] validates the other values.
func ConfigFromEnv() (Config, error) {
	cfg := Config{ClusterID: os.Getenv("MORTISE_CLUSTER_ID")}
	for _, e := range strings.Split(cmp.Or(os.Getenv("MORTISE_ENDPOINTS"), "127.0.0.1:7420"), ",") {
		if e = strings.TrimSpace(e); e != "" {
			cfg.Endpoints = append(cfg.Endpoints, e)
		}
	}
	enabled, err := strconv.ParseBool(cmp.Or(os.Getenv("MORTISE_TLS"), "false"))
	if err != nil {
		return Config{}, fmt.Errorf("%w: MORTISE_TLS must be true or false (got %q)", ErrInvalid,
			os.Getenv("MORTISE_TLS"))
	}
	files := TLSFiles{
		CA: os.Getenv("MORTISE_CA_FILE"), Cert: os.Getenv("MORTISE_CERT_FILE"), Key: os.Getenv("MORTISE_KEY_FILE"),
		ServerName: os.Getenv("MORTISE_SERVER_NAME"),
	}
	if enabled || files != (TLSFiles{}) {
		cfg.TLSFiles = &files
	}
	if file := os.Getenv("MORTISE_AUTH_TOKEN_FILE"); file != "" {
		cfg.Credentials = BearerTokenFile(file)
	} else if token := os.Getenv("MORTISE_AUTH_TOKEN"); token != "" {
		cfg.Credentials = BearerToken(token)
	}
	switch text := os.Getenv("MORTISE_ALLOW_PLAINTEXT_TOKEN"); text {
	case "true", "1":
		cfg.AllowPlaintextToken = true
	case "false", "0", "":
	default:
		return Config{}, fmt.Errorf("%w: MORTISE_ALLOW_PLAINTEXT_TOKEN must be true or false (got %q)",
			ErrInvalid, text)
	}
	return cfg, nil
}
