package mortise

import (
	"context"
	"slices"
	"sync"
	"time"
)

// guessState is what the callers of LockAny in one client share, so that n callers that arrive together neither repeat
// each other's reads, nor choose the same name. Its keys are full names, and its zero value is ready for use.
type guessState struct {
	mu    sync.Mutex
	reads map[string]*sharedRead // those in flight
	taken map[string]bool        // the names that a guess tries, or has won and still holds
	// foreign has the foreign names that samples have found. It is void from foreignUntil.
	foreign      map[string]bool
	foreignUntil time.Time
	// ownPool is the pool whose roster has listed only the client's own names. It is void from ownUntil.
	ownPool  string
	ownUntil time.Time
}

const (
	// guessMemory is the longest time for which a client's guesses rely on what another guess has found.
	guessMemory = time.Second
	// shortRoster is the number of entries up to which a roster is always read.
	shortRoster = 32
)

type sharedRead struct {
	done  chan struct{}
	state LockInfo // has no name after any error
}

// describe is like namePool.describe, but joins the reads that are in flight. A state can thus be older than the call.
func (s *guessState) describe(ctx context.Context, c *Client, names []string) []LockInfo {
	reads := make([]*sharedRead, len(names))
	for i, name := range names {
		reads[i] = s.join(c, name)
	}
	states := make([]LockInfo, len(names))
	for i, read := range reads {
		select {
		case <-read.done:
			states[i] = read.state
		case <-ctx.Done():
		}
	}
	return states
}

// join returns the read of a name. The read has its own limit, because the caller that starts it may leave first.
func (s *guessState) join(c *Client, name string) *sharedRead {
	full := namespacePrefix(c.ns) + name
	s.mu.Lock()
	defer s.mu.Unlock()
	if read := s.reads[full]; read != nil {
		return read
	}
	if s.reads == nil {
		s.reads = map[string]*sharedRead{}
	}
	read := &sharedRead{done: make(chan struct{})}
	s.reads[full] = read
	go func() {
		ctx, cancel := context.WithTimeout(c.open, probeLimit)
		defer cancel()
		read.state, _ = c.Describe(ctx, name)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.reads, full)
		close(read.done)
	}()
	return read
}

// learnForeign records the names that a sample has found foreign, and returns the known foreign names among names.
func (s *guessState) learnForeign(prefix string, found, names []string) (foreign []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); !now.Before(s.foreignUntil) {
		s.foreign, s.foreignUntil = map[string]bool{}, now.Add(guessMemory)
	}
	for _, name := range found {
		s.foreign[prefix+name] = true
	}
	for _, name := range names {
		if s.foreign[prefix+name] {
			foreign = append(foreign, name)
		}
	}
	return foreign
}

// learnRoster records whether later guesses need the roster of a pool, from the names that the roster has not listed.
func (s *guessState) learnRoster(prefix, pool string, names, unlisted []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	untaken := func(names []string) (n int) {
		for _, name := range names {
			if !s.taken[prefix+name] {
				n++
			}
		}
		return n
	}
	if len(names)-len(unlisted) > shortRoster && untaken(unlisted) == untaken(names) {
		s.ownPool, s.ownUntil = prefix+pool, time.Now().Add(guessMemory)
	} else if s.ownPool == prefix+pool {
		s.ownPool = ""
	}
}

func (s *guessState) needsRoster(prefix, pool string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ownPool != prefix+pool || !time.Now().Before(s.ownUntil)
}

// preferUntaken removes the taken names from names, unless no name would remain. A name that the client has won in
// another pool is never listed, so only a sample can find it foreign.
func (s *guessState) preferUntaken(prefix string, names []string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.ContainsFunc(names, func(name string) bool { return !s.taken[prefix+name] }) {
		return names
	}
	return slices.DeleteFunc(names, func(name string) bool { return s.taken[prefix+name] })
}

// take marks the name that index selects among the untaken names, or returns "". It overwrites names.
func (s *guessState) take(prefix string, names []string, index uint64) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	names = slices.DeleteFunc(names, func(name string) bool { return s.taken[prefix+name] })
	if len(names) == 0 {
		return ""
	}
	if s.taken == nil {
		s.taken = map[string]bool{}
	}
	name := names[index%uint64(len(names))]
	s.taken[prefix+name] = true
	return name
}

// giveBack undoes take.
func (s *guessState) giveBack(prefix, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.taken, prefix+name)
}
