package mortise

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"
)

func TestEndpointURL(t *testing.T) {
	for url, addr := range map[string]string{
		"http://g1:7420": "g1:7420", "HTTP://g1": "g1:80", "http://g1:80/": "g1:80", "http://[::1]": "[::1]:80",
	} {
		withCluster(t, []string{addr}, func(t *testing.T, b *testCluster) {
			b.lock(b.open(Config{Endpoints: []string{url}}), "x")
		})
	}
}

// The gateways have no TLS, so a client that reaches either gateway has used plaintext.
func TestHTTPSEndpointEnablesTLS(t *testing.T) {
	withCluster(t, []string{"g1:443", "g2:1"}, func(t *testing.T, b *testCluster) {
		for _, endpoints := range [][]string{{"Https://g1"}, {"g2:1", "https://g1"}} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := b.open(Config{Endpoints: endpoints, Logger: slog.New(slog.DiscardHandler)}).Connect(ctx)
			if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "does not use TLS") {
				t.Errorf("%q: got %v, want a failed TLS handshake", endpoints, err)
			}
		}
	})
}

func TestInvalidEndpointURL(t *testing.T) {
	for want, configs := range map[string][]Config{
		"without a path": {
			{Endpoints: []string{"http://h/locks"}}, {Endpoints: []string{"http://h:1/locks"}},
			{Endpoints: []string{"grpc://h:1"}}, {Endpoints: []string{"http://"}}, {Endpoints: []string{"http://h:0"}},
			{Endpoints: []string{"http://u@h"}}, {Endpoints: []string{"http://h?a"}},
			{Endpoints: []string{"http://h:"}},
		},
		"must not use http": {
			{Endpoints: []string{"http://h", "https://h"}}, {Endpoints: []string{"http://h"}, TLSFiles: new(TLSFiles)},
		},
	} {
		for _, cfg := range configs {
			err := cfg.WithDefaults().Validate()
			if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want %q", cfg.Endpoints, err, want)
			}
		}
	}
}
