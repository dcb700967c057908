package lockcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/supervise"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

// Limits of the names of one command line.
const (
	maxNames = mortise.MaxLockAnyNames
	// maxHeldBytes bounds the names that a command receives together. Linux limits a variable to 128 KiB.
	maxHeldBytes = 64 << 10
)

// addAny adds the flag that turns the names into a pool.
func (f *acquireFlags) addAny(c *cobra.Command) {
	c.Flags().BoolVar(&f.any, "any", false, "take any one of the names, in arrival order")
}

// setRequest is like request for one or more names.
func (f *acquireFlags) setRequest(cmd *cobra.Command, names []string) (lockRequest, error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	help := cmd.CommandPath() + " --help"
	if len(names) == 0 || len(names) > maxNames {
		return lockRequest{}, cli.Usagef(help, "%s takes 1 to %d distinct names, got %d",
			cmd.CommandPath(), maxNames, len(names))
	}
	r, err := f.request(cmd, names[0])
	for _, name := range names[1:] {
		err = cmp.Or(err, rejectHandle(cmd, name))
	}
	if err != nil || len(names) == 1 && !f.any {
		return r, err
	}
	held := names
	if f.any { // at worst, the longest names
		held = slices.SortedFunc(slices.Values(names), func(a, b string) int { return len(b) - len(a) })
		held = held[:min(f.count, len(held))]
	}
	switch size := len(strings.Join(held, "")); {
	case f.shared || f.permits != "":
		return r, cli.Usagef(help, "--shared and --permits require one name, without --any")
	case f.any && len(names) == 1 && strings.ContainsAny(names[0], " ,"): // it would exclude none of the listed names
		return r, cli.Usagef(help, "--any takes each name as its own argument, but got the list %q", names[0])
	case f.any && f.tier.Tier == mortise.Fast:
		return r, cli.Usagef(help, "--any requires the strict tier")
	case f.count > len(names):
		return r, cli.Usagef(help, "--count must be at most the number of distinct names, %d, got %d",
			len(names), f.count)
	case size > maxHeldBytes:
		return r, cli.Usagef(help, "the held names must have at most %d bytes together, got %d", maxHeldBytes, size)
	}
	r.set, r.any, r.count, f.otherNames = names, f.any, f.count, len(names)-1
	return r, nil
}

// subject returns the words by which a message refers to name, and to the other names of the command line.
func (f *acquireFlags) subject(name string) string {
	switch {
	case f.otherNames == 0:
		return name
	case f.count > 1:
		return fmt.Sprintf("%s or %s (%d together)", name, cli.Plural(f.otherNames, "other"), f.count)
	case f.any:
		return name + " or " + cli.Plural(f.otherNames, "other")
	}
	return name + " and " + cli.Plural(f.otherNames, "other")
}

// nameIn returns the requested name that is busy or lost according to err, and otherwise the first name.
func (r lockRequest) nameIn(err error) string {
	if held, ok := errors.AsType[*mortise.HeldError](err); ok && slices.Contains(r.set, held.Name) {
		return held.Name
	}
	if lost, ok := errors.AsType[*mortise.LostError](err); ok && slices.Contains(r.set, lost.Name) {
		return lost.Name
	}
	return r.name
}

// warnOfNestedPool is for a request with --any that has to wait. Each run has its own session, so the servers cannot
// see that the holds of the enclosing runs depend on this wait.
func (a app) warnOfNestedPool(f *acquireFlags, r lockRequest) {
	enclosing := enclosingLocks(a.Environ)
	held := slices.DeleteFunc(slices.Clone(r.set), func(name string) bool { return !slices.Contains(enclosing, name) })
	switch needed := len(held) + max(r.count, 1); {
	case len(held) == 0 || r.try:
	case needed > len(r.set):
		a.Logf("waiting for %s, of which an enclosing 'lock run' may hold %d; locks are not reentrant, and the pool "+
			"has too few names for --count %d", f.subject(r.name), len(held), needed)
	default:
		a.Logf("waiting for %s, of which an enclosing 'lock run' may hold %d; jobs that nest such runs can deadlock, "+
			"so take the names together with 'lock run --any --count %d'", f.subject(r.name), len(held), needed)
	}
}

// callersAhead returns the number of callers that a pool serves before a queued caller.
func callersAhead(q mortise.Queued) int {
	if lockv1.IsTurn(q.Name) { // the holder of the turn waits too
		return q.Position + 1
	}
	return q.Position
}

// acquireSet acquires all names of r.set, or r.count of them if r.any is set.
func (s sdkSource) acquireSet(ctx context.Context, r lockRequest, opts []mortise.AcquireOption) (heldLock, error) {
	switch {
	case r.count > 1:
		take := s.client.LockSome
		if r.try {
			take = s.client.TryLockSome
		}
		grants, err := take(ctx, r.set, r.count, opts...)
		if err != nil {
			return nil, err
		}
		return newGrantSet(grants.All()), nil
	case r.any:
		take := s.client.LockAny
		if r.try {
			take = s.client.TryLockAny
		}
		g, err := take(ctx, r.set, opts...)
		if err != nil {
			return nil, err
		}
		return &sdkGrant{Grant: g}, nil
	}
	take := s.client.LockAll
	if r.try {
		take = s.client.TryLockAll
	}
	grants, err := take(ctx, r.set, opts...)
	if err != nil {
		return nil, err
	}
	return newGrantSet(grants.All()), nil
}

// concurrently calls f for 0 to n-1, and returns the error of the lowest argument.
func concurrently(n int, f func(int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// grantSet is the heldLock of several names. It is valid while all its grants are. Unlike [mortise.Grants], it becomes
// valid again after a suspension.
type grantSet struct {
	*sdkGrant // the first, for the methods that concern one name
	grants    []*sdkGrant
	lost      chan struct{}
}

func newGrantSet(grants []*mortise.Grant) *grantSet {
	s := &grantSet{lost: make(chan struct{})}
	lose := sync.OnceFunc(func() { close(s.lost) })
	for _, g := range grants {
		s.grants = append(s.grants, &sdkGrant{Grant: g})
		context.AfterFunc(g.Context(), lose)
	}
	s.sdkGrant = s.grants[0]
	return s
}

func (s *grantSet) holds() (all []hold) {
	for _, g := range s.grants {
		all = append(all, g.holds()...)
	}
	return all
}

// Deadline returns the earliest deadline.
func (s *grantSet) Deadline() time.Time {
	earliest := s.grants[0].Deadline()
	for _, g := range s.grants[1:] {
		if d := g.Deadline(); d.Before(earliest) {
			earliest = d
		}
	}
	return earliest
}

// Err returns a final error in preference to a suspension.
func (s *grantSet) Err() (suspended error) {
	for _, g := range s.grants {
		if err := g.Err(); errors.Is(err, supervise.ErrSuspended) {
			suspended = err
		} else if err != nil {
			return err
		}
	}
	return suspended
}

func (s *grantSet) Lost() <-chan struct{} { return s.lost }

func (s *grantSet) Denial() (err error) {
	for _, g := range s.grants {
		err = cmp.Or(err, g.Denial())
	}
	return err
}

func (s *grantSet) Release(ctx context.Context) error {
	return concurrently(len(s.grants), func(i int) error { return s.grants[i].Release(ctx) })
}

// SetMinHold changes the minimum hold of every name, and reports whether any was still running.
func (s *grantSet) SetMinHold(ctx context.Context, d time.Duration) (bool, error) {
	running := make([]bool, len(s.grants))
	err := concurrently(len(s.grants), func(i int) (err error) {
		running[i], err = s.grants[i].SetMinHold(ctx, d)
		return err
	})
	return slices.Contains(running, true), err
}
