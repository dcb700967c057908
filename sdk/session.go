package mortise

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// State of a session.
type State int

// States. A session without contact stays Suspect: its grants are lost one by
// one at their deadlines, and it goes on by itself when the service is back.
const (
	// Healthy: renewals are acknowledged in time.
	Healthy State = iota + 1
	// Suspect: not connected yet, or renewals are late.
	Suspicious
	// Lost: the service rejected the session for good.
	Lost
	// Closed: by Close.
	Closed
)

// String names the state.
func (s State) String() string {
	switch s {
	case Healthy:
		return "healthy"
	case Suspicious:
		return "suspect"
	case Lost:
		return "lost"
	case Closed:
		return "closed"
	}
	return "unknown"
}

// Session is one liveness scope: its grants end together when its client dies.
// Safe for concurrent use, by any number of goroutines; one is enough for a
// process.
type Session struct {
	c     *Client
	ns    string
	clock func() time.Duration

	mu     sync.Mutex
	core   *core.Session
	out    core.Output
	grants map[core.ID]*Grant // asked for, held, or releasing
	covers map[core.Registration]*cover
	stream *stream // whose operations are in pending
	open   map[core.StreamID]*stream
	logs   []func()
	timer  *time.Timer
	armed  time.Duration
	last   error // why there is no stream, for messages
	state  State // Closed or Lost once over
	err    error

	done chan struct{} // closed when over
	wg   sync.WaitGroup
}

func newSession(c *Client, ns string, ttl time.Duration) *Session {
	s := &Session{c: c, ns: ns, clock: c.cfg.clock, grants: map[core.ID]*Grant{}, covers: map[core.Registration]*cover{},
		open: map[core.StreamID]*stream{}, done: make(chan struct{})}
	s.core = core.New(core.Config{Client: c.cfg.Owner, TTL: ttl, DriftPPM: c.cfg.DriftPPM, Endpoints: len(c.cfg.Endpoints),
		RetryBase: c.cfg.Retry.Base, RetryMax: c.cfg.Retry.Max, Rand: c.cfg.rand}, s.clock())
	s.do(func(c *core.Session, now core.Time, out *core.Output) { c.Tick(now, out) })
	return s
}

// do steps the core and carries out what it wants. Nothing under mu waits.
func (s *Session) do(step func(c *core.Session, now core.Time, out *core.Output)) {
	s.mu.Lock()
	now := s.clock()
	step(s.core, now, &s.out)
	s.carryOut(now)
	logs := s.logs
	s.logs = nil
	s.mu.Unlock()
	for _, f := range logs {
		f()
	}
}

// carryOut executes an output; under mu.
func (s *Session) carryOut(now core.Time) {
	out := &s.out
	for _, m := range out.Moves {
		if g := s.grants[m.ID]; g != nil {
			g.belong(m.Deadline, s.cover(m.Registration))
		}
	}
	for _, c := range out.Covers {
		s.cover(c.Registration).deadline.Store(int64(c.Deadline))
	}
	for i := range out.Results {
		s.result(&out.Results[i], now)
	}
	if late := out.Late; late > 0 {
		s.logs = append(s.logs, func() { s.c.log.Warn("renewals are late", "locks", late) })
	}
	for _, r := range out.Ended {
		delete(s.covers, r)
	}
	for _, id := range out.Drop {
		if st := s.open[id]; st != nil {
			delete(s.open, id)
			if s.stream == st {
				s.stream = nil
			}
			st.drop()
		}
	}
	if st := s.open[out.Stream]; st != nil {
		s.stream = st
		st.push(out.Ops)
	}
	for _, d := range out.Dial {
		s.dial(d)
	}
	if out.Closed && s.err == nil {
		s.over(out.Failure)
	}
	if out.Wake != 0 && s.err == nil {
		s.arm(out.Wake, now)
	}
	out.Reset()
}

// cover is that of a registration; with number 0 one that nothing moves.
func (s *Session) cover(r core.Registration) *cover {
	c := s.covers[r]
	if c == nil {
		c = &cover{}
		s.covers[r] = c
	}
	return c
}

// arm sets the timer. Postponing it after an acknowledgement saves a wakeup per renewal.
func (s *Session) arm(wake, now core.Time) {
	if s.armed == wake {
		return
	}
	s.armed = wake
	d := max(wake-now, 0)
	if s.timer == nil {
		s.timer = time.AfterFunc(d, s.tick)
		return
	}
	s.timer.Reset(d)
}

func (s *Session) tick() {
	s.do(func(c *core.Session, now core.Time, out *core.Output) {
		s.armed = 0
		c.Tick(now, out)
	})
}

// over ends the session; under mu.
func (s *Session) over(f *lockv1.Failure) {
	s.state, s.err = Closed, fmt.Errorf("%w: closed", ErrSessionEnded)
	if f != nil {
		s.state, s.err = Lost, fmt.Errorf("%w: %w", ErrSessionEnded, failureError(f))
		s.logs = append(s.logs, func() { s.c.log.Error("session rejected", "reason", s.err) })
	}
	if s.timer != nil {
		s.timer.Stop()
	}
	close(s.done)
}

// result passes news on to a grant; under mu.
func (s *Session) result(r *core.Result, now core.Time) {
	g := s.grants[r.ID]
	if g == nil {
		return
	}
	switch r.Kind {
	case core.ResultGranted:
		g.token, g.capAt = Token(r.Token), r.CapAt
		g.belong(r.Deadline, s.cover(r.Registration))
		close(g.call.ready)
		if s.logging(slog.LevelInfo) {
			shard, waited := r.Registration.Shard, now-g.call.asked
			s.logs = append(s.logs, func() {
				s.c.log.Info("lock granted", "lock", g.name, "token", int64(g.token), "shard", shard, "waited", waited)
			})
		}
		g.call = nil
	case core.ResultFailed:
		g.call.failed = new(*r)
		delete(s.grants, r.ID)
		close(g.call.ready)
	case core.ResultQueued:
		g.call.queued = new(*r)
		select {
		case g.call.news <- struct{}{}:
		default:
		}
	case core.ResultRetrying:
		g.call.reject = r.Failure
	case core.ResultSuspect:
		go g.onSuspect(Suspect{Name: g.name, Token: g.token, Deadline: time.Now().Add(r.Deadline - now)})
	case core.ResultLost:
		delete(s.grants, r.ID)
		if err := g.lose(core.Loss{Reason: r.Lost, By: r.By, Why: r.Why}); err != nil && s.logging(slog.LevelWarn) {
			s.logs = append(s.logs, func() { g.logLost(err) })
		}
		g.released(nil)
	case core.ResultReleased:
		delete(s.grants, r.ID)
		g.released(r.Failure)
		if s.logging(slog.LevelInfo) {
			s.logs = append(s.logs, func() { s.c.log.Info("lock released", "lock", g.name, "token", int64(g.token)) })
		}
	}
}

func (s *Session) logging(l slog.Level) bool { return s.c.log.Enabled(context.Background(), l) }

// State says how the session is.
func (s *Session) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.state
	}
	if s.core.Stale(s.clock(), s.core.TTL()/2) {
		return Suspicious
	}
	return Healthy
}

// Done is closed when the session is over: closed, or rejected by the service.
func (s *Session) Done() <-chan struct{} { return s.done }

// Err is nil until Done is closed, then it wraps ErrSessionEnded.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Close ends the session and frees all that it holds; its grants are lost with
// LostClosed at once. It waits for the service's acknowledgement until ctx or the
// session's lease ends, but allows at least two seconds, so it works with a cancelled
// context. Without an acknowledgement it returns ErrUnknown, and the locks expire.
// The session's goroutines have exited when it returns.
func (s *Session) Close(ctx context.Context) error {
	var lease time.Duration
	s.do(func(c *core.Session, now core.Time, out *core.Output) {
		lease = c.TTL()
		if renewed, ok := c.Renewed(); ok {
			lease -= now - renewed
		}
		c.Close(now, out)
	})
	err := awaitAck(ctx, s.done, lease)
	if err != nil {
		err = fmt.Errorf("%w: the end of the session was not acknowledged; its locks are free after a TTL: %w",
			ErrUnknown, err)
		s.do(func(c *core.Session, now core.Time, out *core.Output) { c.Abandon(now, out) })
	}
	s.wg.Wait()
	s.c.forget(s)
	return err
}
