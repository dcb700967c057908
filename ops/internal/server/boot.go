package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/ops/internal/config"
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
			err = cmp.Or(checkDataDir(c.DataDir), checkAddresses(ctx, c))
		} else if _, transient := config.Transient(err); !transient {
			return nil, err
		}
		if err == nil {
			setServiceStatus("starting")
			return c, nil
		}
		if ctx.Err() == nil && (err.Error() != lastCause || time.Since(lastLogged) >= bootLogInterval) {
			lastCause, lastLogged = err.Error(), time.Now()
			log.Error("waiting to start; retrying every second", "cause", lastCause)
			setServiceStatus("waiting to start: " + lastCause)
		}
		if !await.Sleep(ctx, bootRetryInterval) {
			return nil, ctx.Err()
		}
	}
}

// checkDataDir returns an error if the path leads through a symbolic link without a target, as to a volume that is not
// mounted yet. Start creates any other directory that is missing.
func checkDataDir(dir string) error {
	for d := filepath.Clean(dir); d != filepath.Dir(d); d = filepath.Dir(d) {
		if _, err := os.Stat(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if target, err := os.Readlink(d); err == nil {
			return fmt.Errorf("data_dir: %s is a link to %s, which does not exist", d, target)
		}
	}
	return nil
}

// checkAddresses returns an error if a name that the server needs does not resolve, or if its host lacks a listen
// address. It leaves the other failures of a listener to Start: a second copy of a server must exit, not stand by.
func checkAddresses(ctx context.Context, c *config.Loaded) error {
	err := awaitPorts(c, time.Time{})
	if _, unresolved := errors.AsType[*net.DNSError](err); unresolved || errors.Is(err, syscall.EADDRNOTAVAIL) {
		return err
	}
	if port, ok := errors.AsType[*PortError](err); ok && !errors.Is(err, syscall.EADDRINUSE) {
		// The error of bind does not identify a missing interface.
		if at, _ := netip.ParseAddrPort(port.Address); at.Addr().Zone() != "" {
			if _, err := net.InterfaceByName(at.Addr().Zone()); err != nil {
				return fmt.Errorf("%s: the host has no network interface %s", port.Setting, at.Addr().Zone())
			}
		}
	}
	if host, _, err := net.SplitHostPort(c.Gossip.Advertise); err == nil {
		if _, err := net.DefaultResolver.LookupHost(ctx, host); err != nil {
			return fmt.Errorf("gossip.advertise: %w", err)
		}
	}
	return nil
}
