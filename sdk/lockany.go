package mortise

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// LockAny acquires an exclusive [Strict] lock on one of the names, and returns its grant. [Grant.Name] tells which.
// Callers with equal sets of names are served in arrival order, in any SDK. There must be 1 to [MaxLockAnyNames]
// distinct names. Other arguments and errors are as for [Client.Lock], but a full quota of holds fails the call.
//
// The callers coordinate through three further locks, whose names begin with the first name in byte order. A grant that
// LockAny does not return leaves no minimum hold and no lock-delay.
func (c *Client) LockAny(ctx context.Context, names []string, opts ...AcquireOption) (*Grant, error) {
	return c.lockAny(ctx, names, true, opts)
}

// TryLockAny is like [Client.LockAny], but returns a [*HeldError] if no name is free, or if earlier callers are about
// to take the free names. It takes at most [TryLimit].
func (c *Client) TryLockAny(ctx context.Context, names []string, opts ...AcquireOption) (*Grant, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, TryLimit, errTryLimit)
	defer cancel()
	return c.lockAny(ctx, names, false, opts)
}

// namePool is the state of one LockAny. docs/internals/sets.md defines the algorithm, which all SDKs share.
type namePool struct {
	c        *Client
	names    []string
	name     string // of the semaphore, and the prefix of the other two locks
	opts     []AcquireOption
	onQueued func(Queued) // the caller's, or nil
}

const (
	rosterSuffix, turnSuffix = "-busy", "-turn"
	// guesses is how often a caller follows the roster, before it assumes that unlisted names are in use.
	guesses = 16
	// blindGuesses is the number of a caller's first guesses that can omit the roster.
	blindGuesses = 2
	// sampleSize is the number of unlisted names that a guess describes, if an earlier guess has failed.
	sampleSize = 32
	// listingDelay is the age from which an unlisted hold is assumed to be that of another program.
	listingDelay = time.Second
	// probeLimit is how long a shard that does not answer can keep a caller from the names of other shards.
	probeLimit = time.Second
)

func (c *Client) lockAny(ctx context.Context, names []string, wait bool, opts []AcquireOption) (g *Grant, err error) {
	names, name, err := c.poolOf(names)
	opts = append(slices.Clip(opts), requireStrict("LockAny"))
	set, badOption := settingsOf(opts)
	if err := cmp.Or(err, badOption, errors.Join(set.errs...)); err != nil {
		return nil, err
	}
	p := &namePool{c, names, name, withLaterUse(opts), set.onQueued}
	// A name that an enclosing Do holds is only busy, because another name can become free.
	inner := context.WithValue(ctx, scopeKey{}, nil)
	kind := acquireKind{mode: Counted, wait: wait, permits: Permits{Take: 1, Of: len(names)}}
	permit, err := c.acquire(inner, p.name, kind, []AcquireOption{WithOnQueued(p.onQueued)})
	if err != nil {
		return nil, p.explain(ctx, err)
	}
	defer func() {
		if g == nil { // deferred, because onQueued may panic
			permit.discard()
		}
	}()
	var won *Grant
	if wait {
		won, err = p.await(inner, uint64(permit.Token()))
	} else {
		won, err = p.tryFree(inner, names)
	}
	if err != nil {
		return nil, p.explain(ctx, err)
	}
	if err := use(ctx, won); err != nil {
		return nil, err
	}
	won.inScope.Store(scopeOf(ctx) != nil)
	p.occupy(won, permit)
	return won, nil
}

// knownPool is a result of poolOf, with the arguments that determine it. It is immutable.
type knownPool struct {
	ns, name      string
	given, sorted []string
}

// poolOf returns the sorted names and the name of their semaphore. The client remembers the latest result, because all
// callers of a pool pass the same names.
func (c *Client) poolOf(names []string) (sorted []string, name string, err error) {
	if p := c.latestPool.Load(); p != nil && p.ns == c.ns && slices.Equal(p.given, names) {
		return p.sorted, p.name, nil
	}
	sorted, err = nameSet(c.ns, names, MaxLockAnyNames)
	if err != nil {
		return nil, "", err
	}
	name = poolName(namespacePrefix(c.ns), sorted)
	c.latestPool.Store(&knownPool{c.ns, name, slices.Clone(names), sorted})
	return sorted, name, nil
}

// poolName returns the name of the semaphore for sorted names. It begins with the first name, so that the access rules
// and quotas of that name cover it.
func poolName(prefix string, names []string) string {
	hash := sha256.Sum256([]byte(prefix + strings.Join(names, "\n"+prefix)))
	suffix := fmt.Sprintf("#pool-%x", hash[:8])
	room := max(MaxNameBytes-len(prefix+suffix+rosterSuffix), 0)
	return strings.ToValidUTF8(names[0][:min(room, len(names[0]))], "") + suffix
}

// explain makes an error refer to the caller's names instead of the pool's own locks.
func (p *namePool) explain(ctx context.Context, err error) error {
	held, ok := errors.AsType[*HeldError](err)
	if !ok {
		return explainTimeout(err)
	}
	if prefix := namespacePrefix(p.c.ns); strings.HasPrefix(held.Name, prefix+p.name) {
		err = &HeldError{Name: prefix + p.names[0], Position: held.Position}
		if cause := context.Cause(ctx); cause != nil {
			err = fmt.Errorf("%w: %w", cause, err)
		}
	}
	return fmt.Errorf("mortise: none of the %d names is free: %w", len(p.names), err)
}

// await finds a name for a caller whose permit has the given token. If a name is free, a guess usually succeeds.
func (p *namePool) await(ctx context.Context, token uint64) (*Grant, error) {
	if g, err := p.guess(ctx, token); g != nil || err != nil {
		return g, err
	}
	turn, err := p.c.Lock(ctx, p.name+turnSuffix, WithOnQueued(p.onQueued))
	if err != nil {
		return nil, err
	}
	defer turn.discard()
	probe, cancel := context.WithTimeout(ctx, 2*probeLimit)
	defer cancel()
	roster, _ := p.c.Describe(probe, p.name+rosterSuffix)
	if g, _ := p.tryFree(probe, p.unlisted(roster)); g != nil {
		return g, nil
	}
	return p.awaitAll(ctx)
}

// guess tries unlisted names. It returns neither a grant nor an error if the caller needs the turn.
func (p *namePool) guess(ctx context.Context, token uint64) (*Grant, error) {
	shared, prefix := &p.c.guesses, namespacePrefix(p.c.ns)
	var candidates []string      // for the sample
	foreign := map[string]bool{} // the names that other programs hold or reserve
	for attempt := range uint64(guesses) {
		sample := shared.preferUntaken(prefix, candidates)
		rand.Shuffle(len(sample), func(i, j int) { sample[i], sample[j] = sample[j], sample[i] })
		sample = sample[:min(len(sample), sampleSize)]
		turn, states, unlisted := p.readForGuess(ctx, attempt, sample)
		var free, found []string
		known := map[string]bool{}
		for i, state := range states {
			known[sample[i]] = state.Name != ""
			if known[sample[i]] && !inUse(state) {
				free = append(free, sample[i])
			}
			if isForeign(state) {
				found = append(found, sample[i])
			}
		}
		for _, name := range shared.learnForeign(prefix, found, unlisted) {
			foreign[name] = true
		}
		unlisted = slices.DeleteFunc(unlisted, func(name string) bool { return foreign[name] })
		// A guess must not pass the earlier callers that have found no name.
		if len(turn.Holders) > 0 || len(foreign) > 0 && len(unlisted)+len(free) == 0 {
			break
		}
		candidates = nil
		if turn.Name != "" { // otherwise the reads of a sample would probably fail too
			candidates = slices.Clone(unlisted)
		}
		// Callers that arrive together have consecutive tokens, and so choose different names.
		name := shared.take(prefix, free, token+attempt)
		if name == "" {
			unknown := slices.DeleteFunc(unlisted, func(name string) bool { return known[name] })
			name = shared.take(prefix, unknown, token+attempt)
		}
		if name == "" {
			continue
		}
		if g, err := p.tryTaken(ctx, name); g != nil || exceedsHolds(err) || ctx.Err() != nil {
			return g, err
		}
	}
	return nil, nil
}

// readForGuess describes the turn, the sample and, if the guess needs it, the roster.
func (p *namePool) readForGuess(ctx context.Context, attempt uint64, sample []string) (
	turn LockInfo, sampled []LockInfo, unlisted []string,
) {
	shared, prefix := &p.c.guesses, namespacePrefix(p.c.ns)
	watched := append([]string{p.name + rosterSuffix, p.name + turnSuffix}, sample...)
	if attempt < blindGuesses && !shared.needsRoster(prefix, p.name) {
		states := shared.describe(ctx, p.c, watched[1:])
		return states[0], states[1:], slices.Clone(p.names)
	}
	states := shared.describe(ctx, p.c, watched)
	unlisted = p.unlisted(states[0])
	shared.learnRoster(prefix, p.name, p.names, unlisted)
	return states[1], states[2:], unlisted
}

// tryTaken tries a name that the caller has taken. It gives the name back when the try fails or its grant ends.
func (p *namePool) tryTaken(ctx context.Context, name string) (g *Grant, err error) {
	defer func() { // deferred, because a callback may panic
		giveBack := func() { p.c.guesses.giveBack(namespacePrefix(p.c.ns), name) }
		if g == nil {
			giveBack()
		} else {
			context.AfterFunc(g.endState().ctx.inner, giveBack)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	return p.c.TryLock(ctx, name, p.opts...)
}

func inUse(l LockInfo) bool { return len(l.Holders)+l.Waiters > 0 || l.DelayRemaining > 0 }

// isForeign reports whether another program seems to hold or reserve a name that the roster has not listed.
func isForeign(l LockInfo) bool {
	return l.Reservation != nil || len(l.Holders) > 0 && l.Holders[0].HeldFor > listingDelay
}

// describe reads locks at once. An unknown state has no name; a caller need not have the verb read.
func (p *namePool) describe(ctx context.Context, names []string) []LockInfo {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	states := make([]LockInfo, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() { states[i], _ = p.c.Describe(ctx, name) })
	}
	wg.Wait()
	return states
}

// unlisted returns the names that the roster does not list.
func (p *namePool) unlisted(roster LockInfo) (names []string) {
	listed := map[string]bool{}
	for _, h := range roster.Holders {
		listed[h.Value] = true
	}
	for i, name := range p.names {
		if !listed[strconv.Itoa(i)] {
			names = append(names, name)
		}
	}
	return names
}

// tryFree tries the names that are not known to be in use. It tries one name at a time, because a surplus grant could
// make the try of another caller fail.
func (p *namePool) tryFree(ctx context.Context, names []string) (*Grant, error) {
	states := p.describe(ctx, names)
	order := append(shuffled(len(states), func(i int) bool { return states[i].Name != "" && !inUse(states[i]) }),
		shuffled(len(states), func(i int) bool { return states[i].Name == "" })...)
	for _, i := range order {
		if g, err := p.c.TryLock(ctx, names[i], p.opts...); !errors.Is(err, ErrHeld) {
			return g, err
		}
	}
	return p.c.TryLock(ctx, p.names[0], p.opts...) // its error describes a holder
}

// awaitAll waits for all names, and returns the first result.
func (p *namePool) awaitAll(ctx context.Context) (*Grant, error) {
	if p.onQueued != nil {
		p.onQueued(Queued{Name: namespacePrefix(p.c.ns) + p.names[0]})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	opts := append(slices.Clip(p.opts), WithOnQueued(nil))
	var first sync.Once
	var won *Grant
	var failure error
	var wg sync.WaitGroup
	for _, name := range p.names {
		wg.Go(func() {
			g, err := p.c.Lock(ctx, name, opts...)
			first.Do(func() { won, failure = g, err })
			cancel()
			if g != nil && g != won {
				g.discard()
			}
		})
	}
	wg.Wait()
	return won, failure
}

// occupy keeps the permit, and lists the grant's name in the roster, until the grant ends.
func (p *namePool) occupy(g, permit *Grant) {
	end := g.endState()
	end.permit = permit
	context.AfterFunc(end.ctx.inner, permit.discard)
	index, _ := slices.BinarySearch(p.names, strings.TrimPrefix(g.name, namespacePrefix(p.c.ns)))
	go func() {
		// Without the entry, another caller only needs a further guess.
		if entry, err := p.c.TryRLock(end.ctx.inner, p.name+rosterSuffix, WithValue(strconv.Itoa(index))); err == nil {
			context.AfterFunc(end.ctx.inner, entry.discard)
		}
	}()
}
