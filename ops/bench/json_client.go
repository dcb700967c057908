package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

type object = map[string]any

// jsonClient posts JSON to one server, over a persistent connection for each concurrent call.
type jsonClient struct {
	http         http.Client
	prefix       string
	stopRenewals context.CancelFunc
}

func newJSONClient(cfg loadgen.Config, index int, path string) *jsonClient {
	return &jsonClient{
		http:   http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: cfg.MaxPending}},
		prefix: "http://" + cfg.Endpoints[index%len(cfg.Endpoints)] + path,
	}
}

// call decodes the result into response, unless that is nil.
func (c *jsonClient) call(ctx context.Context, method string, request object, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.prefix+method, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.http.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	switch {
	case err == nil && resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s: %s: %s", method, resp.Status, body)
	case err != nil || response == nil:
		return err
	}
	return json.Unmarshal(body, response)
}

// keepAlive repeats a call in the background, three times per TTL, until close.
func (c *jsonClient) keepAlive(ctx context.Context, ttl time.Duration, method string, request object) {
	ctx, c.stopRenewals = context.WithCancel(ctx)
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(ttl / 3):
				_ = c.call(ctx, method, request, nil) // if the session expires, its acquires fail
			}
		}
	}()
}

// close stops the renewals and makes a last call.
func (c *jsonClient) close(ctx context.Context, method string, request object) error {
	c.stopRenewals()
	defer c.http.CloseIdleConnections()
	return c.call(ctx, method, request, nil)
}
