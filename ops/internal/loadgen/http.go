package loadgen

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/mortise-lock/mortise/ops/internal/httpclient"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// HTTPInFlight is a Config.InFlight for HTTP, where each acquire in flight occupies a connection, and is repeated at
// the next gateway if it queues for a second.
const HTTPInFlight = 512

// HTTPMaxPending is a Config.MaxPending for HTTP. On a saturated machine, the connections for a larger backlog cost so
// much that it never drains.
const HTTPMaxPending = 1200

// httpConfig returns the configuration of a client. The clients start at the gateways in turn, and fail over in random
// order.
func httpConfig(cfg Config, index int) (c httpclient.Config, err error) {
	c = httpclient.Config{Endpoints: slices.Clone(cfg.Endpoints), Name: "bench", TTL: cfg.TTL}
	first := index % len(c.Endpoints)
	c.Endpoints[0], c.Endpoints[first] = c.Endpoints[first], c.Endpoints[0]
	others := c.Endpoints[1:]
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	c.Token, _ = cfg.Token.Credentials().(mortise.BearerTokenFunc)
	if cfg.TLSFiles != nil {
		c.TLS, err = cfg.TLSFiles.Load()
	}
	return c, err
}

func (g *generator) connectHTTP(ctx context.Context, i int) error {
	cfg, err := httpConfig(g.Config, i*g.Processes+g.Index)
	if err != nil {
		return err
	}
	cfg.Name = g.clientName(i)
	cfg.Rejected = func(tier mortise.Tier) { g.rejections[tier].Add(1) }
	c, err := dialHTTP(ctx, cfg, g.Sessions)
	if err != nil {
		return err
	}
	g.closers = append(g.closers, c.Close)
	for _, s := range c.sessions {
		g.sessions = append(g.sessions, func(ctx context.Context, name string, tier mortise.Tier) (Grant, error) {
			if tier == mortise.Fast {
				return asGrant(s.LockFast(ctx, name))
			}
			return asGrant(s.Lock(ctx, name))
		})
	}
	return nil
}

// DialHTTP is a Dialer for the client that Config.HTTP selects.
func DialHTTP(ctx context.Context, cfg Config, index int) (Client, error) {
	config, err := httpConfig(cfg, index)
	if err != nil {
		return nil, err
	}
	return dialHTTP(ctx, config, 1)
}

// httpClient is a set of sessions that share connections.
type httpClient struct {
	gateways *httpclient.Gateways
	sessions []*httpclient.Client
}

func dialHTTP(ctx context.Context, cfg httpclient.Config, sessions int) (*httpClient, error) {
	ctx, cancel := context.WithTimeout(ctx, processTimeout/2)
	defer cancel()
	gateways, err := httpclient.Dial(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c := &httpClient{gateways: gateways}
	for range sessions {
		s, err := httpclient.Open(ctx, gateways)
		if err != nil {
			gateways.Close()
			return nil, fmt.Errorf("opening a session over HTTP: %w", err)
		}
		c.sessions = append(c.sessions, s)
	}
	return c, nil
}

func (c *httpClient) Lock(ctx context.Context, name string) (Grant, error) {
	return asGrant(c.sessions[0].Lock(ctx, name))
}

func (c *httpClient) Close(ctx context.Context) error {
	defer c.gateways.Close()
	var errs []error
	for _, s := range c.sessions {
		errs = append(errs, s.Close(ctx))
	}
	return errors.Join(errs...)
}

// asGrant returns a nil Grant if there is an error.
func asGrant(grant Grant, err error) (Grant, error) {
	if err != nil {
		return nil, err
	}
	return grant, nil
}
