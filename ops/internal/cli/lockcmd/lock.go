// Package lockcmd implements "mortise lock" and "mortise session".
package lockcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/supervise"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/proto/textfile"
	mortise "github.com/mortise-lock/mortise/sdk"
)

type app struct {
	*cli.App
	openLock func(context.Context, mortise.Config) (lockSource, error)
}

// Commands returns the commands of this package.
func Commands(a *cli.App) []*cobra.Command { return app{a, openSDK}.commands() }

func (a app) commands() []*cobra.Command { return []*cobra.Command{newLock(a), newSession(a)} }

func newLock(a app) *cobra.Command {
	return cli.Group("lock", "Acquire, inspect and force-release locks", "use", `
		mortise lock run invoice/7 -- ./pay.sh       # run a command while holding a lock
		mortise lock hold invoice/7                  # hold until standard input ends
		mortise lock show invoice/7
		mortise lock ls invoice/`,
		newLockRun(a), newLockHold(a), newLockLs(a), newLockShow(a), newLockWatch(a), newLockWhy(a),
		newLockDeadlocks(a), newLockRelease(a), newLockTakeOver(a),
		newLockSetLimit(a), newLockUnsetLimit(a), newLockLimits(a),
		newLockReserve(a), newLockExtend(a), newLockUnreserve(a))
}

// lockSource is the part of the SDK client that the CLI uses. Tests substitute a fake.
type lockSource interface {
	// acquire blocks until the lock is granted or ctx is done. With r.try it does not queue. A reserve returns no
	// heldLock.
	acquire(ctx context.Context, r lockRequest) (heldLock, error)
	close(ctx context.Context) error
}

// lockRequest describes one acquire.
type lockRequest struct {
	name       string   // the first of set, if there is a set
	set        []string // distinct and sorted; nil for one name without any
	any        bool     // some names of set are enough
	count      int      // with any, the number of names; 0 means 1
	try        bool
	shared     bool
	permits    mortise.Permits // zero unless the lock is counted
	lockDelay  time.Duration
	minHold    time.Duration
	maxSuspend time.Duration
	value      string
	fastTTL    time.Duration // 0 in the strict tier
	queued     func(mortise.Queued)
	handle     string        // makes the request a claim
	reserveFor time.Duration // makes it a reserve
	reserved   func(handle string)
}

// heldLock is the part of an SDK grant that the CLI uses.
type heldLock interface {
	holds() []hold
	Token() mortise.Token
	Mode() mortise.Mode
	Sequencer() string
	Deadline() time.Time
	Err() error
	Lost() <-chan struct{}
	Denial() error
	Release(ctx context.Context) error
	ExtendReservation(ctx context.Context, d time.Duration) error
	EndReservation(ctx context.Context) error
	SetMinHold(ctx context.Context, d time.Duration) (running bool, err error)
}

// openSDK returns a lockSource backed by the SDK.
func openSDK(ctx context.Context, cfg mortise.Config) (lockSource, error) {
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return sdkSource{client}, nil
}

type sdkSource struct{ client *mortise.Client }

func (s sdkSource) acquire(ctx context.Context, r lockRequest) (heldLock, error) {
	opts := []mortise.AcquireOption{
		mortise.WithLockDelay(r.lockDelay), mortise.WithMinHold(r.minHold), mortise.WithValue(r.value),
		mortise.WithMaxSuspend(r.maxSuspend), mortise.WithOnQueued(r.queued),
	}
	if r.fastTTL > 0 {
		opts = append(opts, mortise.WithTier(mortise.Fast), mortise.WithLockTTL(r.fastTTL))
	}
	take := s.client.Lock
	switch {
	case r.reserveFor > 0:
		return nil, s.reserve(ctx, r, opts)
	case r.set != nil:
		return s.acquireSet(ctx, r, opts)
	case r.handle != "" && r.try:
		take = s.client.TryClaim
	case r.handle != "":
		take = s.client.Claim
	case r.permits.Take > 0:
		counted := s.client.Acquire
		if r.try {
			counted = s.client.TryAcquire
		}
		take = func(ctx context.Context, name string, opts ...mortise.AcquireOption) (*mortise.Grant, error) {
			return counted(ctx, name, r.permits, opts...)
		}
	case r.shared && r.try:
		take = s.client.TryRLock
	case r.shared:
		take = s.client.RLock
	case r.try:
		take = s.client.TryLock
	}
	g, err := take(ctx, cmp.Or(r.handle, r.name), opts...)
	if err != nil {
		return nil, err
	}
	return &sdkGrant{Grant: g}, nil
}

func (s sdkSource) reserve(ctx context.Context, r lockRequest, opts []mortise.AcquireOption) error {
	var handle string
	var err error
	switch {
	case r.any && r.try:
		handle, err = s.client.TryReserveAny(ctx, r.set, r.reserveFor, opts...)
	case r.any:
		handle, err = s.client.ReserveAny(ctx, r.set, r.reserveFor, opts...)
	case r.try:
		handle, err = s.client.TryReserve(ctx, r.name, r.reserveFor, opts...)
	default:
		handle, err = s.client.Reserve(ctx, r.name, r.reserveFor, opts...)
	}
	if err == nil {
		r.reserved(handle)
	}
	return err
}

func (s sdkSource) close(ctx context.Context) error { return s.client.Close(ctx) }

type sdkGrant struct {
	*mortise.Grant
	leaseEnd time.Time // the latest result of Deadline
}

func (g *sdkGrant) holds() []hold { return []hold{{g.Name(), g.Token()}} }

// Deadline returns the end of the lease. Unlike the SDK's deadline, it does not move when the server ends the hold
// early, so that the command gets its grace period. It is not safe for concurrent use.
func (g *sdkGrant) Deadline() time.Time {
	deadline := g.Grant.Deadline()
	if g.leaseEnd.IsZero() || !endedEarly(g.Grant.Err()) {
		g.leaseEnd = deadline
	}
	return g.leaseEnd
}

// endedEarly reports whether a grant was lost while its lease had time left.
func endedEarly(err error) bool {
	outOfTime := []mortise.LostReason{
		mortise.LostDeadline, mortise.LostSuspended, mortise.LostDenied, mortise.LostUnconfirmed,
	}
	lost, ok := errors.AsType[*mortise.LostError](err)
	return ok && !slices.Contains(outOfTime, lost.Reason)
}

// Err returns supervise.ErrSuspended while the hold is suspended.
func (g *sdkGrant) Err() error {
	err := g.Grant.Err()
	if lost, ok := errors.AsType[*mortise.LostError](err); ok && lost.Reason == mortise.LostSuspended {
		return supervise.ErrSuspended
	}
	return err
}

// Lost returns a channel that is closed when the hold ends or is suspended.
func (g *sdkGrant) Lost() <-chan struct{} { return g.Context().Done() }

// acquireFlags holds the flags of the commands that acquire a lock.
type acquireFlags struct {
	try       bool
	timeout   time.Duration
	busyCode  int
	busyOK    bool // -E 0
	shared    bool
	permits   string
	lockDelay time.Duration
	minHold   time.Duration
	value     string
	ttl       time.Duration
	owner     string
	verbose   bool
	tier      cli.TierFlag
	any       bool
	count     int

	otherNames int // the number of names besides the first
}

const defaultTTL = 10 * time.Second

// addWait adds the flags that do not concern the hold.
func (f *acquireFlags) addWait(c *cobra.Command) {
	fl := c.Flags()
	fl.BoolVar(&f.try, "try", false, "fail if the lock is busy; waits up to 10s for the cluster to respond")
	cli.Bounded(c, &f.timeout, "timeout", 0, 0, "maximum time to wait for the lock, such as 30s (default: no limit)")
	fl.IntVarP(&f.busyCode, "busy-code", "E", 0,
		"exit code when the lock is not acquired, instead of 75; 0 also silences the message")
	fl.StringVar(&f.owner, "owner", "", "client name shown in listings (default: host and process)")
	fl.BoolVar(&f.verbose, "verbose", false, "print the queue position to standard error")
}

func (f *acquireFlags) add(c *cobra.Command) {
	f.addWait(c)
	fl := c.Flags()
	fl.BoolVar(&f.shared, "shared", false, "acquire in shared mode")
	fl.StringVar(&f.permits, "permits", "",
		"take this many permits of a counted lock; 2/10 also passes a limit of 10")
	cli.Bounded(c, &f.lockDelay, "lock-delay", 0, 0,
		"keep the lock unavailable for this long after it is lost, such as 5s")
	fl.DurationVar(&f.minHold, "min-hold", 0,
		"keep the lock unavailable until this long after the grant, even once released; at most 168h")
	fl.StringVar(&f.value, "value", "", "text that others see while the lock is held, at most 1 KiB")
	fl.DurationVar(&f.ttl, "ttl", defaultTTL,
		"how long the lock outlives the last renewal, 1s to 10m; 8s with --tier fast")
	f.tier.Add(c)
}

// acquireTimeout returns the timeout of the acquire, or 0 for none.
func (f *acquireFlags) acquireTimeout() time.Duration {
	if f.try {
		return 10 * time.Second // bounds the wait for a response
	}
	return f.timeout
}

// request validates the flags and builds the request.
func (f *acquireFlags) request(cmd *cobra.Command, name string) (lockRequest, error) {
	r := lockRequest{name: name, try: f.try, shared: f.shared, lockDelay: f.lockDelay, minHold: f.minHold,
		value: f.value}
	f.busyOK = cmd.Flags().Changed("busy-code") && f.busyCode == 0
	operands := " NAME"
	if cmd.Name() == "run" {
		operands += " -- COMMAND"
	}
	hint := func(flag string) string { return cmd.CommandPath() + " " + flag + operands }
	switch {
	case f.try && f.timeout > 0:
		return r, cli.Usagef(hint("--timeout "+f.timeout.String()), "--try and --timeout are mutually exclusive")
	case f.ttl < time.Second || f.ttl > 10*time.Minute:
		return r, cli.Usagef(hint("--ttl 10s"), "--ttl must be 1s to 10m, got %v", f.ttl)
	case f.busyCode < 0 || f.busyCode > 255:
		return r, cli.Usagef(hint("-E 75"), "-E must be 0 to 255, got %d", f.busyCode)
	case f.minHold < 0 || f.minHold > mortise.MaxMinHold:
		return r, cli.Usagef(hint("--min-hold 30s"), "--min-hold must be 0 to 168h, got %v", f.minHold)
	case f.minHold > 0 && (f.shared || f.permits != ""):
		return r, cli.Usagef(hint("--min-hold 30s"), "--min-hold requires an exclusive lock")
	case len(f.value) > mortise.MaxValueBytes || !utf8.ValidString(f.value):
		return r, cli.Usagef(hint("--value TEXT"), "--value must be at most %d bytes of UTF-8, got %d bytes",
			mortise.MaxValueBytes, len(f.value))
	case f.tier.Tier == mortise.Fast && (f.minHold > 0 || f.value != ""):
		return r, cli.Usagef(hint("--tier strict"), "--min-hold and --value require the strict tier")
	case f.shared && f.permits != "":
		return r, cli.Usagef(hint("--shared"), "--shared and --permits are mutually exclusive")
	case f.tier.Tier == mortise.Fast && (f.shared || f.permits != "" || f.lockDelay > 0):
		return r, cli.Usagef(hint("--tier fast"), "--shared, --permits and --lock-delay require the strict tier")
	}
	if f.tier.Tier == mortise.Fast {
		if !cmd.Flags().Changed("ttl") {
			f.ttl = mortise.DefaultLockTTL
		}
		r.fastTTL = f.ttl
	}
	if f.permits != "" {
		take, of, hasLimit := strings.Cut(f.permits, "/")
		t, err1 := textfile.Int(take)
		n, err2 := textfile.Int(of)
		if err1 != nil || t < 1 || max(t, n) > mortise.MaxPermits || hasLimit && (err2 != nil || n < t) {
			return r, cli.Usagef(hint("--permits 1"),
				"--permits must be TAKE or TAKE/OF with 1 <= TAKE <= OF <= %d, got %q", mortise.MaxPermits, f.permits)
		}
		r.permits = mortise.Permits{Take: int(t), Of: int(n)}
	}
	return r, rejectHandle(cmd, name)
}

// acquire opens a session and acquires the lock. On success the caller must call releaseAndClose.
func (a app) acquire(ctx context.Context, f *acquireFlags, r lockRequest) (lockSource, heldLock, error) {
	cfg, err := a.SDKConfig()
	if err != nil {
		return nil, nil, err
	}
	cfg.ClientName, cfg.SessionTTL = f.owner, f.ttl
	warnings := make(sdkWarnings, 1)
	cfg.Logger = slog.New(overrunPrinter{warnings, a, r.name})
	src, err := a.openLock(ctx, cfg)
	if err != nil {
		return nil, nil, a.sdkError(err, f, r.name, nil)
	}
	checkCtx, stopCheck := context.WithCancel(ctx)
	defer stopCheck()
	healthErr := make(chan error, 1)
	go func() { healthErr <- a.warnOfOutages(checkCtx, f, warnings) }()
	wait, stopWait := context.WithCancel(ctx)
	defer stopWait()
	var nested error
	warnOfNestedPool := sync.OnceFunc(func() { a.warnOfNestedPool(f, r) })
	var reportPause sync.Once
	r.queued = func(q mortise.Queued) {
		switch {
		case q.Paused != "":
			reportPause.Do(func() { a.Logf("waiting for %s, which is %s", q.Name, q.Paused) })
		case r.any:
			warnOfNestedPool()
			q.Name, q.Position = f.subject(r.name), callersAhead(q)
		case a.waitsForItself(wait, r, q):
			nested = cli.Usagef(f.tier.ShowCommand(q.Name),
				"an enclosing 'lock run' holds %s, and locks are not reentrant", q.Name)
			stopWait()
			return
		case slices.Contains(enclosingLocks(a.Environ), q.Name):
			a.Logf("waiting for %s, which an enclosing 'lock run' may hold; locks are not reentrant", q.Name)
		}
		if f.verbose {
			a.Logf("waiting for %s: %d ahead in the queue", q.Name, q.Position)
		}
	}
	// Even --try needs a deadline, because the SDK retries while the shard has no leader.
	if limit := f.acquireTimeout(); limit > 0 {
		var cancel context.CancelFunc
		wait, cancel = context.WithTimeout(wait, limit)
		defer cancel()
	}
	held, err := src.acquire(wait, r)
	if err != nil {
		stopCheck()
		if r.minHold > 0 || r.reserveFor > 0 { // unlike a hold, these would outlast a cancel that was not delivered
			closing, cancel := context.WithTimeout(context.Background(), releaseTimeout)
			defer cancel()
			_ = callUntil(closing, src.close)
		} else {
			a.releaseAndClose(src, nil, f.ttl)
		}
		if nested != nil {
			return nil, nil, nested
		}
		return nil, nil, a.sdkError(err, f, r.nameIn(err), <-healthErr)
	}
	return src, held, nil
}

// releaseAndClose takes at most releaseTimeout if it has a lock to release, and closeTimeout otherwise.
const (
	releaseTimeout = 3 * time.Second
	closeTimeout   = 300 * time.Millisecond
)

// releaseAndClose releases the lock, if there is one, and closes the session. It returns within
// releaseTimeout or ttl, whichever is shorter. If it fails, session expiry frees the lock.
func (a app) releaseAndClose(src lockSource, held heldLock, ttl time.Duration) {
	timeout := releaseTimeout
	if held == nil {
		timeout = closeTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), min(timeout, ttl))
	defer cancel()
	if held != nil && held.Err() == nil {
		if err := callUntil(ctx, held.Release); err != nil {
			a.Logf("failed to release the lock; it will expire within %v: %s", ttl,
				cmp.Or(cli.SDKText(err), cli.TimedOut))
		}
	}
	_ = callUntil(ctx, src.close) // a session that fails to close expires
}

// liftMinHold ends the minimum hold of a request, if it has one, so that another process can do the work.
func (a app) liftMinHold(ctx context.Context, r lockRequest, held heldLock) {
	if r.minHold == 0 {
		return
	}
	if _, err := held.SetMinHold(ctx, 0); err != nil {
		a.Logf("failed to lift the minimum hold: %s", cli.SDKText(err))
	}
}

// callUntil calls f, but returns when ctx is done even if f does not.
func callUntil(ctx context.Context, f func(context.Context) error) error {
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// sdkError converts an SDK error to an *Error. healthErr, from warnOfOutages, replaces a bare timeout as the
// reported cause.
func (a app) sdkError(err error, f *acquireFlags, name string, healthErr error) error {
	e := &cli.Error{Kind: cli.Failed, Err: errors.New(cli.SDKText(err)), Next: f.tier.ShowCommand(name)}
	var held *mortise.HeldError
	switch {
	case errors.As(err, &held), errors.Is(err, mortise.ErrHeld):
		e.Kind, e.Code = cli.NotAcquired, f.busyCode
		if held != nil && held.Paused != "" {
			e.Err = fmt.Errorf("lock %s is %s", name, held.Paused)
		} else if f.any && f.timeout > 0 { // the holder may be that of the pool's own locks
			e.Err = fmt.Errorf("lock %s was not acquired within %v", f.subject(name), f.timeout)
		} else if f.count > 1 {
			e.Err = fmt.Errorf("fewer than %d locks of the pool are free (%d names), or earlier callers are waiting",
				f.count, f.otherNames+1)
		} else if f.any {
			e.Err = fmt.Errorf("no lock of the pool is free (%s), or earlier callers are waiting",
				cli.Plural(f.otherNames+1, "name"))
		} else if f.timeout > 0 {
			e.Err = fmt.Errorf("lock %s was not acquired within %v%s", name, f.timeout, heldBy(held))
		} else if held != nil && held.Holder == (mortise.Holder{}) && held.Reservation != nil {
			e.Err = fmt.Errorf("lock %s is reserved by %q for another %s", name,
				held.Reservation.ClientName, cli.Millis(uint64(held.Reservation.Remaining.Milliseconds())))
			if value := held.Reservation.Value; value != "" {
				e.Err = fmt.Errorf("%w, with the value %q", e.Err, value)
			}
		} else if held != nil && held.Holder == (mortise.Holder{}) && f.tier.Tier != mortise.Fast {
			e.Err = fmt.Errorf("lock %s has no holder, but is within a minimum hold or a lock-delay", name)
		} else if held != nil && held.Holder.Value != "" {
			e.Err = fmt.Errorf("%w, with the value %q", e.Err, held.Holder.Value)
		}
	case errors.Is(err, mortise.ErrReservationEnded):
		e.Kind = cli.NotFound
	case errors.Is(err, mortise.ErrNotHeld):
		return lostError(name, "was lost", err, f.tier)
	case mortise.Reason(err) == reason.NotHolder:
		e.Kind, e.Next = cli.Denied, "use a credential of the identity that made the reservation"
	case mortise.Reason(err) == reason.NoLimit:
		e.Next = setLimitLine + cli.Operand(name) + " LIMIT"
	case mortise.Reason(err) == reason.LimitMismatch: // unlike a usage error, it depends on the state of the lock
	case errors.Is(err, mortise.ErrInvalid) && !errors.Is(err, mortise.ErrDenied): // a plaintext token matches both
		e.Kind, e.Next = cli.Usage, "mortise help names" // the flags are already validated, so the name is at fault
	case errors.Is(err, mortise.ErrWrongCluster):
		e.Next = cli.WrongClusterHint
	case mortise.Reason(err) == reason.Unimplemented:
		e.Next = "upgrade all servers before the CLI; see mortise cluster upgrade status"
	case mortise.Reason(err) == reason.QuotaExceeded:
		e.Kind, e.Next = cli.Denied, "mortise quota ls"
	case mortise.Reason(err) == reason.FastBackend:
		e.Kind, e.Err, e.Next = cli.Unreachable, fmt.Errorf("lock %s: %s", name, cli.SDKText(err)), cli.FastBackendHint
	case errors.Is(err, mortise.ErrStrictOnly):
		e.Kind, e.Next = cli.Denied, "omit --tier fast, or see mortise strict-only ls"
	case mortise.Reason(err) == reason.AccessDenied:
		e.Kind, e.Next = cli.Denied, cli.GrantHint
	case errors.Is(err, mortise.ErrDenied):
		e.Kind, e.Next = cli.Denied, cli.CredentialHint
	case mortise.Reason(err) == reason.Overloaded:
		e.Kind, e.Next = cli.Unreachable, "retry later, or see mortise cluster status"
	case errors.Is(err, mortise.ErrQuota):
		e.Kind = cli.Denied
	case errors.Is(err, mortise.ErrUnavailable):
		detail := strings.TrimPrefix(strings.TrimPrefix(cli.SDKText(err), cli.SDKText(mortise.ErrUnavailable)), ": ")
		at := strings.Join(a.Endpoints, ",")
		cause := err
		if cli.SimplifyTransportError(detail) == cli.TimedOut && healthErr != nil {
			detail, cause = cli.RPCText(healthErr), healthErr
		}
		responded := mortise.Reason(err) != "" // only gateways set a reason
		if reason.FromError(cause) == reason.IssuerUnavailable {
			detail, responded = cli.SimplifyTransportError(detail), true
		}
		if cli.SimplifyTransportError(detail) == cli.TimedOut && healthErr == nil {
			if shardCause := a.shardUnavailableCause(name); shardCause != "" {
				detail, responded = shardCause, true
			}
		}
		e.Err = cli.NoResponseError("lock "+f.subject(name), at, cli.SimplifyTransportError(detail))
		if responded {
			e.Err = fmt.Errorf("lock %s: %s", f.subject(name), detail)
		}
		e.Kind, e.Next = cli.Unreachable, cli.UnavailableHint(cause, at)
	case errors.Is(err, context.DeadlineExceeded):
		e.Kind, e.Code = cli.NotAcquired, f.busyCode
		e.Err = fmt.Errorf("lock %s was not acquired within %v", f.subject(name), f.acquireTimeout())
	case errors.Is(err, context.Canceled):
		e.Kind, e.Err = cli.Interrupted, interrupted(f.subject(name), err)
	}
	if e.Kind == cli.NotAcquired && f.busyOK {
		if f.verbose { // cron mails all output, so a skipped run is silent by default
			a.Logf("%v", e.Err)
		}
		return &cli.Error{Kind: cli.CommandStatus}
	}
	return e
}

// shardUnavailableCause queries the gateways for the reason why a lock is unavailable, such as a leaderless shard. It
// returns "" if none gives a reason.
func (a app) shardUnavailableCause(name string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	if _, err := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: name}); cli.Responded(err) {
		return cli.RPCText(err)
	}
	return ""
}

// heldBy returns a message suffix that names the holder or the reserver, if known.
func heldBy(e *mortise.HeldError) (suffix string) {
	switch {
	case e != nil && e.Holder.ClientName != "":
		suffix = fmt.Sprintf(": held by %q", e.Holder.ClientName)
	case e != nil && e.Reservation != nil:
		suffix = fmt.Sprintf(": reserved by %q", e.Reservation.ClientName)
	default:
		return ""
	}
	if r := e.Reservation; r != nil && r.Value != "" {
		suffix += fmt.Sprintf(" (reservation value %q)", r.Value)
	}
	if e.Stale {
		suffix += " when the wait began"
	}
	return suffix
}

// interrupted returns the error for an interrupted acquire, including any quota or availability error seen
// while waiting.
func interrupted(name string, err error) error {
	cause := ""
	if errors.Is(err, mortise.ErrQuota) || errors.Is(err, mortise.ErrUnavailable) {
		cause = ": " + cli.SimplifyTransportError(cli.SDKText(err))
	}
	return fmt.Errorf("interrupted while waiting for %s%s", name, cause)
}

// acquireUntilSignal acquires the lock. A terminating signal cancels the wait.
func (a app) acquireUntilSignal(ctx context.Context, f *acquireFlags, r lockRequest) (lockSource, heldLock, error) {
	// Catch SIGPIPE, because dying of it would leave the lock held for a TTL. signal.Ignore would also work,
	// but the user's command would inherit it.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	wait, release := a.Interruptible(ctx)
	src, held, err := a.acquire(wait, f, r)
	code := release()
	if err != nil && code != 0 {
		return nil, nil, &cli.Error{Kind: cli.Interrupted, Code: code, Err: interrupted(f.subject(r.name), err)}
	}
	if err == nil && code != 0 {
		a.liftMinHold(ctx, r, held)
		a.releaseAndClose(src, held, f.ttl)
		return nil, nil, &cli.Error{Kind: cli.Interrupted, Code: code}
	}
	return src, held, err
}

// lostError reports a lost lock. event is what happened to it.
func lostError(name, event string, cause error, tier cli.TierFlag) *cli.Error {
	e := &cli.Error{Kind: cli.LockLost, Err: fmt.Errorf("lock %s %s: %s", name, event, lostText(cause))}
	e.Next = tier.ShowCommand(name)
	if errors.Is(cause, mortise.ErrDenied) {
		e.Next = cli.CredentialHint
	}
	return e
}

// lostText formats the reason and fencing token of a lost lock.
func lostText(err error) string {
	e, ok := errors.AsType[*mortise.LostError](err)
	if !ok {
		return cli.SDKText(err)
	}
	if e.Cause != nil {
		return fmt.Sprintf("%s, token %d", cli.SDKText(e.Cause), e.Token)
	}
	if e.Comment != "" {
		return fmt.Sprintf("%v (%s: %s), token %d", e.Reason, e.Actor, e.Comment, e.Token)
	}
	return fmt.Sprintf("%v, token %d", e.Reason, e.Token)
}
