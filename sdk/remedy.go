package mortise

import (
	"fmt"
	"regexp"
)

// remedies recognizes the usual mistakes in a client's settings by their text, because gRPC flattens the error of a
// connection into a status message. The first match applies. The other SDKs use the same words.
var remedies = []struct {
	symptom *regexp.Regexp
	text    string
}{
	{regexp.MustCompile(`connection refused`),
		`check the endpoints (MORTISE_ENDPOINTS), or start a local cluster with "mortise dev"`},
	{regexp.MustCompile(`does not look like a TLS handshake`),
		"the endpoint does not use TLS; omit the TLS settings"},
	{regexp.MustCompile(`x509: (certificate is (not )?valid for|cannot validate)`),
		"use a host name of the gateway's certificate in the endpoint"},
	{regexp.MustCompile(`x509: .*(unknown authority|not trusted)`),
		"set the CA file (MORTISE_CA_FILE) to the CA that issued the gateway's certificate"},
	{regexp.MustCompile(`(preface|settings frame|window update): .*(EOF|reset|broken pipe|frame too large)|` +
		`missing selected ALPN|no application protocol`),
		"check that the endpoint is a gateway's gRPC port (7420 by default) and not its HTTP port; " +
			"if the endpoint uses TLS, set the CA file (MORTISE_CA_FILE)"},
}

// withRemedy puts the likely remedy before the error of a gRPC call, if that is a failure to connect.
func withRemedy(err error) error {
	if FromServer(err) || failureOf(err).GetDetail() != nil {
		return err // a gateway can quote the same errors for its own connections
	}
	for _, r := range remedies {
		if r.symptom.MatchString(err.Error()) {
			return fmt.Errorf("%s: %w", r.text, err)
		}
	}
	return err
}
