package mortise

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"github.com/mortise-lock/mortise/proto/textfile"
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
// MORTISE_ALLOW_PLAINTEXT_TOKEN sets AllowPlaintextToken.
//
// White space around a value is ignored. A boolean is true, yes, on or 1, or false, no, off, 0 or empty, in any letter
// case. The error wraps [ErrInvalid] if a boolean variable has another value. [Open] validates the other values.
func ConfigFromEnv() (Config, error) {
	useTLS, tlsErr := getenvBool("MORTISE_TLS")
	allowPlaintext, allowErr := getenvBool("MORTISE_ALLOW_PLAINTEXT_TOKEN")
	if err := cmp.Or(tlsErr, allowErr); err != nil {
		return Config{}, err
	}
	cfg := Config{
		Endpoints: strings.Fields(strings.ReplaceAll(cmp.Or(getenv("MORTISE_ENDPOINTS"), "127.0.0.1:7420"), ",", " ")),
		ClusterID: strings.ToLower(getenv("MORTISE_CLUSTER_ID")),

		AllowPlaintextToken: allowPlaintext,
	}
	files := TLSFiles{
		CA: getenv("MORTISE_CA_FILE"), Cert: getenv("MORTISE_CERT_FILE"), Key: getenv("MORTISE_KEY_FILE"),
		ServerName: getenv("MORTISE_SERVER_NAME"),
	}
	if useTLS || files != (TLSFiles{}) {
		cfg.TLSFiles = &files
	}
	if file := getenv("MORTISE_AUTH_TOKEN_FILE"); file != "" {
		cfg.Credentials = BearerTokenFile(file)
	} else if token := getenv("MORTISE_AUTH_TOKEN"); token != "" {
		cfg.Credentials = BearerToken(token)
	}
	return cfg, nil
}

func getenv(name string) string { return textfile.Trim(os.Getenv(name)) }

func getenvBool(name string) (bool, error) {
	on, err := textfile.Bool(cmp.Or(getenv(name), "false"))
	if err != nil {
		return false, fmt.Errorf("%w: %s %w", ErrInvalid, name, err)
	}
	return on, nil
}
