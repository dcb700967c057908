package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
)

// DefaultStepDownGrace is the default of Candidate.StepDownGrace.
const DefaultStepDownGrace = 10 * time.Second

// ErrResigned is the cause of a [Term]'s context after [Term.Resign].
var ErrResigned = errors.New("mortise: resigned")

// Candidate describes this process's part in an election. See [Client.Campaign].
type Candidate struct {
	// Name identifies the election. It is the name of an exclusive lock, whose holder is the leader.
	Name string
	// Value is published to observers while this process leads, as by [WithValue].
	Value string
	// Lead runs once per term. It must stop its work and return when ctx ends, which happens when the lock is lost,
	// after [Term.Resign], and when the campaign's context ends. Unless lost, the lock is held until Lead returns.
	//
	// With [WithMaxSuspend], ctx also ends when the lock is suspended. If it resumes, no other candidate has led in
	// between, and Lead runs again with the same Term.
	Lead func(ctx context.Context, t *Term) error
	// StepDownGrace is how long Lead may run after its context has ended. Default: [DefaultStepDownGrace].
	StepDownGrace time.Duration
	// OnStuck is called on a new goroutine if Lead exceeds StepDownGrace. A process that does not use fencing tokens
	// should exit here, because there may be another leader. By default the client logs an error.
	OnStuck func(*Term)
	// Options apply to the acquire of each term, for example [WithLockDelay]. The tier must be [Strict].
	Options []AcquireOption
}

// Term is one period of leadership. Its methods are safe for concurrent use.
type Term struct {
	grant  *Grant
	resign context.CancelCauseFunc
}

// Token returns the term's fencing token, which exceeds that of every earlier term of the election.
func (t *Term) Token() Token { return t.grant.Token() }

// Grant returns the term's hold of the lock, for example to read its deadline.
func (t *Term) Grant() *Grant { return t.grant }

// Resign ends the context of Lead with the cause [ErrResigned], and does not wait. Once Lead has returned, the next
// candidate takes over and this one joins the back of the queue. Resign has no effect on later terms.
func (t *Term) Resign() { t.resign(ErrResigned) }

// Campaign waits in FIFO order to become the leader, and then calls cand.Lead. If the term ends by a loss or by
// [Term.Resign], Campaign waits for Lead to return, logs its error, and campaigns again.
//
// It returns the cause of ctx when ctx ends, and the result of Lead if Lead returns before its term has ended. In both
// cases it has released the lock. If an outage or a quota was keeping it from the queue, it wraps the cause as
// [Client.Lock] does. It also returns the permanent failures of Lock, except for the revocation of the session.
func (c *Client) Campaign(ctx context.Context, cand Candidate) error {
	opts := append(slices.Clip(cand.Options), WithValue(cand.Value), requireStrict("an election"))
	if cand.Lead == nil || cand.StepDownGrace < 0 {
		return fmt.Errorf("%w: Candidate.Lead must not be nil, and StepDownGrace not negative", ErrInvalid)
	}
	for {
		again, err := c.runTerm(ctx, c.Lock, &cand, opts)
		if cause := context.Cause(ctx); cause != nil {
			if errors.Is(err, cause) && (errors.Is(err, ErrUnavailable) || errors.Is(err, ErrQuota)) {
				return err
			}
			return cause
		}
		if !again {
			return err
		}
		c.log.Info("campaigning again", "name", cand.Name, "reason", err)
	}
}

// requireStrict must follow the application's options, which it checks.
func requireStrict(feature string) AcquireOption {
	return acquireOption(func(s *acquireSettings) {
		if s.tier != Strict {
			s.errs = append(s.errs, fmt.Errorf("%w: %s requires the strict tier", ErrInvalid, feature))
		}
	})
}

// revoked reports whether an acquire has failed with its session, so that the next acquire starts a new session.
func revoked(err error) bool {
	return Reason(err) == reason.SessionRevoked || Reason(err) == reason.SessionEnded
}

// runTerm acquires the lock for one term and leads it. It reports whether the campaign continues.
func (c *Client) runTerm(
	ctx context.Context, lock lockFunc, cand *Candidate, opts []AcquireOption,
) (again bool, err error) {
	ctx, resign := context.WithCancelCause(ctx)
	defer resign(nil)
	g, err := lock(ctx, cand.Name, withLaterUse(opts)...)
	if err != nil {
		return revoked(err), err
	}
	defer g.discard() // run leaves a grant that is suspended before the term starts
	t, again := &Term{g, resign}, true
	err = g.run(ctx, func(ctx context.Context) (err error) {
		for {
			again, err = c.lead(ctx, cand, t)
			if !again || g.AwaitResume(ctx) != nil || ctx.Err() != nil {
				return err
			}
			c.log.Info("leading again", "name", cand.Name, "reason", err)
		}
	})
	return again, err
}

// lead calls Lead once, and reports whether its context ended before it returned.
func (c *Client) lead(ctx context.Context, cand *Candidate, t *Term) (interrupted bool, err error) {
	ctx, stop := t.grant.bind(ctx)
	defer stop()
	returned := make(chan struct{})
	defer close(returned)
	defer context.AfterFunc(ctx, func() { c.awaitStepDown(cand, t, returned) })()
	err = cand.Lead(ctx, t)
	return ctx.Err() != nil, err
}

// awaitStepDown reports a Lead that does not return within the grace period.
func (c *Client) awaitStepDown(cand *Candidate, t *Term, returned <-chan struct{}) {
	grace := cmp.Or(cand.StepDownGrace, DefaultStepDownGrace)
	select {
	case <-returned:
	case <-time.After(grace):
		if cand.OnStuck != nil {
			cand.OnStuck(t)
		} else {
			c.log.Error("the leader is still running after its term ended", "name", cand.Name, "grace", grace)
		}
	}
}

// Leader identifies the leader of an election. The zero value means that there is none.
type Leader struct {
	ClientName string // the leader's Config.ClientName
	Value      string // its Candidate.Value
	Token      Token  // its fencing token
}

// Observe yields the current leader of an election, and then each new one, with the guarantees and errors of
// [Client.Watch]. A leader may lose its lock at any time, so the result does not prove leadership.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		var last *Leader
		for info, err := range c.Watch(ctx, name) {
			var l Leader
			if len(info.Holders) > 0 {
				h := info.Holders[0]
				l = Leader{h.ClientName, h.Value, h.Token}
			}
			if (err != nil || last == nil || l != *last) && !yield(l, err) {
				return
			}
			last = &l
		}
	}
}
