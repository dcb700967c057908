package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/proto/await"
)

const (
	bootRetryInterval = time.Second
	// bootLogInterval is how often an unchanged cause is logged again.
	bootLogInterval = time.Minute
)

// AwaitEnvironment loads a configuration until the files that it names are valid and its addresses exist. At boot they
// can depend on the clock, a volume, the network or DNS, any of which may be late. It logs what it waits for. It fails
// only if the settings cannot be read or are invalid themselves, or when ctx ends.
func AwaitEnvironment(ctx context.Context, sources config.Sources, log *slog.Logger) (*config.Loaded, error) {
	lastCause, lastLogged := "", time.Time{}
	for {
		c, err := config.Load(sources)
		if err == nil {
			err = checkAddresses(ctx, c)
		} else if _, transient := config.Transient(err); !transient {
			return nil, err
		}
		if err == nil {
			return c, nil
		}
		if ctx.Err() == nil && (err.Error() != lastCause || time.Since(lastLogged) >= bootLogInterval) {
			lastCause, lastLogged = err.Error(), time.Now()
			log.Error("waiting to start; retrying every second", "cause", lastCause)
		}
		if !await.Sleep(ctx, bootRetryInterval) {
			return nil, ctx.Err()
		}
	}
}

// checkAddresses returns an error if a name that the server needs does not resolve, or if its host lacks a listen
// address. It leaves the other failures of a listener to Start: a second copy of a server must exit, not stand by.
func checkAddresses(ctx context.Context, c *config.Loaded) error {
	err := awaitPorts(c, time.Time{})
	if _, unresolved := errors.AsType[*net.DNSError](err); unresolved || errors.Is(err, syscall.EADDRNOTAVAIL) {
		return err
	}
	if host, _, err := net.SplitHostPort(c.Gossip.Advertise); err == nil {
		if _, err := net.DefaultResolver.LookupHost(ctx, host); err != nil {
			return fmt.Errorf("gossip.advertise: %w", err)
		}
	}
	return nil
}
