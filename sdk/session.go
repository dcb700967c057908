package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// State is the health of a [Session]. Use [Grant.Err] to check an individual lock.
type State int

// Session states. Lost and Closed are final.
const (
	// Healthy means that a renewal sent within the last three quarters of the TTL was acknowledged. An open
	// session without strict locks or waits sends no renewals, and stays healthy even during an outage.
	Healthy State = iota + 1
	// Suspicious means that the session has not been opened yet, or that its renewals are late. Grants remain valid
	// until their deadlines. The session keeps reconnecting, however long the outage lasts.
	Suspicious
	// Lost means that the server revoked or permanently rejected the session.
	Lost
	// Closed means that the session or its client was closed.
	Closed
)

// String returns "healthy", "suspect", "lost" or "closed".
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

// Session owns a set of grants and renews their leases with one TTL. Closing it releases them all.
// It is safe for concurrent use. Most programs need only the default session of a [Client]; see
// [Client.NewSession].
type Session struct {
	c     *Client
	ns    string
	clock func() time.Duration
	ttl   time.Duration // as requested
	// isDefault means that the client has started the session for itself, and can replace it.
	isDefault bool
	// running has the functions of Grant.Do, which Close waits for.
	running scopeSet
	// groups maps each *Grant of a LockAll to its *Grants, until that grant ends.
	groups sync.Map
	// denial is a copy of core.Session.Denial, which grants read with and without mu.
	denial atomic.Pointer[lockv1.Failure]
	timers timerPool
	logs   callbackQueue

	mu        sync.Mutex
	core      *core.Session
	out       core.Output
	streams   map[core.StreamID]*stream
	direct    *stream // whose frame the current step sends once mu is released, or nil
	timer     *time.Timer
	timerAt   time.Duration
	streamErr error // the most recent stream failure, for error messages
	state     State // Closed or Lost; valid once err is set
	err       error
	failure   *lockv1.Failure // the cause of Lost
	// fastReleased is created by closeFast, and is closed and cleared when the core has no fast lock left.
	fastReleased chan struct{}

	done chan struct{} // closed when err is set
	wg   sync.WaitGroup
}

// newSession starts a session in c's namespace. It takes TTL and NoSession from cfg, and the other settings from c.
func newSession(c *Client, cfg core.Config) *Session {
	s := &Session{c: c, ns: c.ns, ttl: cfg.TTL, clock: c.cfg.Clock,
		streams: map[core.StreamID]*stream{}, done: make(chan struct{})}
	cfg.Client, cfg.DriftPPM, cfg.Endpoints = c.cfg.ClientName, c.cfg.DriftPPM, len(c.cfg.Endpoints)
	cfg.RetryBase, cfg.RetryMax, cfg.Rand, cfg.RenewPhase = c.cfg.Retry.Base, c.cfg.Retry.Max, c.cfg.rand, c.renewPhase
	cfg.Fresh, cfg.FastBackend = freshRandom, c.cfg.FastBackend != nil
	s.core = core.New(cfg, s.clock())
	s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Tick(now, out) })
	return s
}

// step calls fn on the state machine with mu held, and then performs the actions that fn added to the
// core.Output. Nothing blocks while mu is held.
func (s *Session) step(fn func(c *core.Session, now core.Time, out *core.Output)) {
	s.mu.Lock()
	now := s.clock()
	fn(s.core, now, &s.out)
	s.execute(now)
	direct := s.direct
	s.direct = nil
	s.mu.Unlock()
	if direct != nil {
		direct.sendDirect()
	}
}

// execute performs the actions that the state machine requested in s.out, and resets s.out. It requires mu.
func (s *Session) execute(now core.Time) {
	out := &s.out
	s.denial.Store(s.core.Denial())
	for i := range out.Results {
		s.applyResult(&out.Results[i], now)
	}
	for _, e := range out.Extensions {
		sharedLeaseOf(e.Lease).deadline.Store(int64(e.Deadline))
	}
	for _, id := range out.Drop {
		if st := s.streams[id]; st != nil && !out.Closed {
			s.c.pool.discard(st.conn.Load(), slices.Contains(out.Silent, id))
		}
	}
	for _, d := range out.Dial {
		s.dial(d)
	}
	for _, send := range out.Sends {
		if st := s.streams[send.Stream]; st != nil {
			st.push(send.Call)
		}
	}
	for _, id := range out.Drop {
		if st := s.streams[id]; st != nil {
			delete(s.streams, id)
			st.cancel()
		}
	}
	s.executeBackendOps(out)
	if s.fastReleased != nil && s.core.FastLen() == 0 {
		close(s.fastReleased)
		s.fastReleased = nil
	}
	s.logCount(slog.LevelWarn, "renewals are late", out.Late)
	s.logCount(slog.LevelWarn, "locks suspended", out.Suspended)
	s.logCount(slog.LevelInfo, "locks resumed", out.Resumed)
	if out.Closed && s.err == nil {
		s.markEnded(out.Failure)
	}
	if out.Wake != 0 && s.err == nil {
		s.arm(out.Wake, now)
	}
	out.Reset()
}

// sharedLeaseOf returns the deadline that the grants of a lease read, creating it if needed. It requires mu.
func sharedLeaseOf(l *core.Lease) *sharedLease {
	if l == nil {
		return noLease
	}
	if l.Owner == nil {
		l.Owner = new(sharedLease)
	}
	return l.Owner.(*sharedLease)
}

// minPostponement is the least delay for which the timer is reset. In a busy session, every reply moves the next tick
// a little.
const minPostponement = 100 * time.Millisecond

// arm schedules the next tick. It also postpones a timer that is set too early, as happens after each renewal, to
// avoid a needless wakeup.
func (s *Session) arm(wake, now core.Time) {
	if s.timerAt != 0 && wake >= s.timerAt && wake < s.timerAt+minPostponement {
		return
	}
	s.timerAt = wake
	d := max(wake-now, 0)
	if s.timer == nil {
		s.timer = time.AfterFunc(d, s.tick)
		return
	}
	s.timer.Reset(d)
}

func (s *Session) tick() {
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		s.timerAt = 0
		c.Tick(now, out)
	})
}

// markEnded moves the session to Closed, or to Lost if f is not nil. It requires mu.
func (s *Session) markEnded(f *lockv1.Failure) {
	s.state, s.err, s.failure = Closed, errSessionClosed, f
	if f != nil {
		s.state, s.err = Lost, fmt.Errorf("%w: %w", ErrSessionEnded, failureError(f))
		s.log(slog.LevelError, "session rejected", slog.Any("reason", s.err))
	}
	if s.timer != nil {
		s.timer.Stop()
	}
	close(s.done)
}

// applyResult updates the grant that r refers to and wakes its caller. It requires mu.
func (s *Session) applyResult(r *core.Result, now core.Time) {
	if call, ok := r.Owner.(*plainCall); ok {
		call.apply(r)
		return
	}
	g, ok := r.Owner.(*Grant)
	if !ok || g.settled {
		return
	}
	switch r.Kind {
	case core.ResultGranted:
		g.token, g.maxHoldAt = Token(r.Token), r.MaxHoldAt
		g.setLease(r.Deadline, sharedLeaseOf(r.Lease))
		close(g.call.ready)
		s.log(slog.LevelInfo, "lock granted", slog.String("lock", g.name), g.logID(),
			slog.Duration("waited", now-g.call.startedAt))
		g.call = nil
	case core.ResultMoved:
		g.setLease(r.Deadline, sharedLeaseOf(r.Lease))
	case core.ResultBusy, core.ResultFailed:
		g.call.failed = new(*r)
		g.settled = true
		close(g.call.ready)
	case core.ResultQueued:
		repeated := g.polls() && g.call.queued != nil // the application sees the tries as one wait
		g.call.queued, g.call.rejection = new(*r), nil
		if repeated {
			break
		}
		select {
		case g.call.queuedChanged <- struct{}{}:
		default:
		}
	case core.ResultClaimed:
		g.endState().reservedUntil = now + time.Duration(r.Reservation.GetRemainingMs())*time.Millisecond
	case core.ResultRetrying:
		if g.call != nil {
			g.call.rejection = r.Failure
		} else if err := g.errorOf(r.Failure); errors.Is(err, ErrDenied) { // the renewal of a fast lock has failed
			g.fast.denial.Store(&err)
		}
	case core.ResultExtended:
		g.ownDeadline.Store(int64(r.Deadline))
		g.fast.denial.Store(nil)
	case core.ResultSuspect:
		go g.onSuspect(Suspect{Name: g.name, Token: g.token, Deadline: time.Now().Add(r.Deadline - now)})
	case core.ResultSuspended:
		g.suspend(r.Deadline)
	case core.ResultResumed:
		g.setLease(r.Deadline, sharedLeaseOf(r.Lease))
		g.resume(now)
	case core.ResultLost:
		g.settled = true
		if err := g.lose(now, r.Loss); err != nil {
			s.log(slog.LevelWarn, "lock lost", slog.String("lock", g.name), g.logID(),
				slog.String("reason", err.Reason.String()), slog.String("actor", err.Actor),
				slog.String("comment", err.Comment), slog.String("cause", Reason(err)))
		}
		g.finishRelease(nil)
	case core.ResultReleased:
		g.settled = true
		g.finishRelease(r.Failure)
		if r.Failure == nil {
			s.log(slog.LevelInfo, "lock released", slog.String("lock", g.name), g.logID())
		}
	}
}

var errNoResponse = errors.New("no response from a gateway")

// outage returns why the session has no stream that works, or nil if it has one. It requires mu.
func (s *Session) outage() error {
	if s.core.Live() {
		return nil
	}
	return cmp.Or(s.streamErr, errNoResponse)
}

// unavailable returns ErrUnavailable, with the outage if there is one. It requires mu.
func (s *Session) unavailable() error {
	if outage := s.outage(); outage != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, outage)
	}
	return ErrUnavailable
}

// log queues a record for Config.Logger. It allocates nothing if the level is disabled.
func (s *Session) log(level slog.Level, message string, attrs ...slog.Attr) {
	if ctx := context.Background(); s.c.log.Enabled(ctx, level) {
		r := slog.NewRecord(time.Now(), level, message, 0)
		r.AddAttrs(attrs...)
		s.logs.push(func() { _ = s.c.log.Handler().Handle(ctx, r) })
	}
}

// logCount logs one line for all locks of a step, if there are any, because an outage affects them all.
func (s *Session) logCount(level slog.Level, message string, locks int) {
	if locks > 0 {
		s.log(level, message, slog.Int("locks", locks))
	}
}

// State returns the session's current state. It makes no network call.
func (s *Session) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.state
	}
	if renewed, ok := s.core.Renewed(); !ok || s.clock()-renewed > s.core.TTL()*3/4 {
		return Suspicious
	}
	return Healthy
}

// Done returns a channel that is closed when the session becomes [Closed] or [Lost]. An outage does not close
// it; use [Grant.Context] to detect lost locks.
func (s *Session) Done() <-chan struct{} { return s.done }

// Err returns nil until Done is closed, and then an error that wraps [ErrSessionEnded].
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Close ends the session and releases its locks. It is idempotent.
//
// Pending and later acquires fail with [ErrSessionEnded]. The contexts of the functions that run under [Grant.Do],
// [Client.Do] or [Client.Campaign] are cancelled, and their locks stay held until they have returned. So do the locks
// that were acquired with those contexts. If ctx ends or a TTL passes before that, Close returns [ErrUnknown] and
// continues in the background. All other grants end at once with [LostClosed]. Their work is unknown to the session,
// so stop it before Close. A lost or suspended grant keeps its lock-delay; see [WithLockDelay].
//
// [Fast] locks are released first, which can delay the rest by up to two seconds. Close waits for the server's response
// until ctx or the session's lease ends. Without a response, or if the server reports a failure, it returns
// [ErrUnknown], and the locks expire with their leases.
//
// Each wait allows at least two seconds, so Close works with a cancelled context.
func (s *Session) Close(ctx context.Context) error {
	inUse, returned := s.running.stop(errSessionClosed)
	if len(inUse) > 0 {
		isInUse := func(g *Grant) bool { return g != nil && (inUse[g] || g.inScope.Load()) }
		keep := func(owner any) bool {
			g, _ := owner.(*Grant)
			return isInUse(g)
		}
		s.loseInterruptedGroups(isInUse)
		s.step(func(c *core.Session, now core.Time, out *core.Output) { c.BeginClose(now, keep, out) })
	}
	if s.awaitAck(ctx, returned, s.clock()+s.ttl) == nil {
		return s.close(ctx)
	}
	go func() {
		<-returned
		_ = s.close(context.Background()) // the caller has been told that the outcome is unknown
	}()
	return fmt.Errorf("%w: work is still running under a lock; the session closes when it returns", ErrUnknown)
}

// close ends the session, and waits for its stream goroutines.
func (s *Session) close(ctx context.Context) error {
	s.loseInterruptedGroups(func(*Grant) bool { return false })
	s.closeFast()
	var leaseEnd time.Duration
	var wasOpen bool
	s.step(func(c *core.Session, now core.Time, out *core.Output) {
		leaseEnd, wasOpen = now+c.TTL(), s.err == nil
		if renewed, ok := c.Renewed(); ok {
			leaseEnd = renewed + c.TTL()
		}
		c.Close(now, out)
	})
	err := s.awaitAck(ctx, s.done, leaseEnd)
	if err != nil {
		err = fmt.Errorf("%w: session close was not acknowledged; its locks will expire after the TTL: %w",
			ErrUnknown, err)
		s.step(func(c *core.Session, now core.Time, out *core.Output) { c.Abandon(now, out) })
	} else if wasOpen && s.State() == Lost {
		err = fmt.Errorf("%w: session close failed; its locks will expire after the TTL: %w", ErrUnknown, s.Err())
	}
	s.wg.Wait()
	logged := make(chan struct{})
	s.logs.push(func() { close(logged) })
	_ = s.awaitAck(ctx, logged, 0) // the process may exit next
	s.c.removeSession(s)
	return err
}
