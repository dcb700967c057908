package mortise

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/strictonly"
)

// strictOnlyRefresh is the mean time between two fetches of the patterns, and the timeout of one.
const strictOnlyRefresh = 5 * time.Second

var errNoPatterns = errors.New("the strict-only patterns have not been fetched from a gateway yet")

// strictOnlyCache enforces the cluster's strict-only patterns on the fast locks that bypass the gateways. It is safe
// for concurrent use.
type strictOnlyCache struct {
	// latest is the newest response, or nil before the first. It never expires, so that fast locks outlive an outage of
	// the cluster.
	latest atomic.Pointer[lockv1.ListStrictOnlyResponse]
	// failure is the error of the last failed fetch.
	failure atomic.Pointer[error]
	// attempted is closed when the first fetch has ended, with latest or failure set.
	attempted chan struct{}
	close     context.CancelFunc
}

// newStrictOnlyCache calls fetch periodically until the cache is closed. fetch should retry until its context ends.
func newStrictOnlyCache(
	fetch func(context.Context) (*lockv1.ListStrictOnlyResponse, error), random func() uint64,
) *strictOnlyCache {
	ctx, cancel := context.WithCancel(context.Background())
	c := &strictOnlyCache{attempted: make(chan struct{}), close: cancel}
	go func() {
		for first := true; first || ctx.Err() == nil; first = false {
			// The interval includes the fetch, so that a client without patterns tries almost continuously.
			next := time.Now().Add(strictOnlyRefresh*4/5 + time.Duration(random()%uint64(strictOnlyRefresh*2/5)))
			c.refresh(ctx, fetch)
			if first {
				close(c.attempted)
			}
			sleep(ctx, time.Until(next))
		}
	}()
	return c
}

func (c *strictOnlyCache) refresh(
	ctx context.Context, fetch func(context.Context) (*lockv1.ListStrictOnlyResponse, error),
) {
	ctx, cancel := context.WithTimeout(ctx, strictOnlyRefresh)
	defer cancel()
	if r, err := fetch(ctx); err != nil {
		c.failure.Store(&err)
	} else if r.GetVersion() >= c.latest.Load().GetVersion() { // another gateway may have an older map
		c.latest.Store(r)
	}
}

// check returns nil if name may be held in the fast tier. It waits for the first fetch, and fails if no fetch has
// succeeded.
func (c *strictOnlyCache) check(ctx context.Context, name string) error {
	if c.latest.Load() == nil {
		select {
		case <-c.attempted:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrUnavailable, errNoPatterns)
		}
	}
	r := c.latest.Load()
	if r == nil {
		return fmt.Errorf("mortise: %w: %w", errNoPatterns, *c.failure.Load())
	}
	covers := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	if len(r.Prefixes) > 0 && !slices.ContainsFunc(r.Prefixes, covers) {
		return fmt.Errorf("%w: this identity does not have the verb acquire on %q, so it cannot check whether the "+
			"name is strict-only", ErrDenied, name)
	}
	return failureError(strictonly.Check(r.Patterns, name))
}

func (c *clientState) listStrictOnly(ctx context.Context) (*lockv1.ListStrictOnlyResponse, error) {
	reply, err := c.call(ctx, &lockv1.ListStrictOnlyRequest{})
	return reply.GetListStrictOnly(), err
}
