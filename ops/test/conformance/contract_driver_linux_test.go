//go:build system

package conformance

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/fence"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// contractDriverEnv makes the test binary run as the contract driver of the Go SDK.
const contractDriverEnv = "MORTISE_CONTRACT_DRIVER"

// goCall is a request in the Go driver, with what it has produced.
type goCall struct {
	request
	on     *goCall
	inbox  chan *goCall // the requests for its body
	cancel context.CancelFunc
	done   chan struct{}
	result reply

	client *mortise.Client
	grant  *mortise.Grant
	db     *sql.DB                                // of opFence
	next   func() (mortise.LockInfo, error, bool) // of a watch
	held   interface {                            // the grant, or the result of LockAll or LockSome
		Err() error
		Release(context.Context) error
	}
}

func runGoContractDriver() {
	calls := map[uint64]*goCall{}
	var cancellable *goCall
	for in := json.NewDecoder(os.Stdin); ; {
		ctx, cancel := context.WithCancel(context.Background())
		c := &goCall{inbox: make(chan *goCall, 16), cancel: cancel, done: make(chan struct{})}
		if in.Decode(&c.request) != nil {
			return
		}
		calls[c.ID], c.on = c, calls[c.On]
		if c.Cancellable {
			cancellable = c
		}
		switch {
		case c.Op == opExit:
			cancellable.cancel()
			<-cancellable.done
			if c.Close {
				c.on.client.Close(ctx)
			}
			return
		case c.In != 0:
			calls[c.In].inbox <- c
		default:
			go c.serve(ctx)
		}
	}
}

var stdoutMutex sync.Mutex

func (c *goCall) emit(r reply) {
	stdoutMutex.Lock()
	defer stdoutMutex.Unlock()
	r.ID = c.ID
	json.NewEncoder(os.Stdout).Encode(r)
}

func (c *goCall) serve(ctx context.Context) {
	defer close(c.done)
	if c.Timeout > 0 {
		limited, cancel := context.WithTimeout(ctx, c.Timeout.duration())
		defer cancel()
		ctx = limited
	}
	err := c.run(ctx)
	c.result.Outcome, c.result.Message = outcomeOf(err), fmt.Sprint(err)
	if held, ok := errors.AsType[*mortise.HeldError](err); ok {
		c.report(held.Reservation)
	}
	c.emit(c.result)
}

func (c *goCall) report(r *mortise.Reservation) {
	if r != nil {
		c.result.Reservation = &reservation{r.Handle, r.ClientName, millis(r.Remaining.Milliseconds())}
	}
}

func outcomeOf(err error) outcome {
	switch {
	case err == nil:
		return succeeded
	case errors.Is(err, mortise.ErrNotHeld), errors.Is(err, mortise.ErrReleased):
		return errLost
	case errors.Is(err, context.Canceled):
		return errCancelled
	case errors.Is(err, mortise.ErrReservationEnded):
		return errEnded
	case errors.Is(err, mortise.ErrInvalid):
		return errInvalid
	case errors.Is(err, mortise.ErrDenied):
		return errDenied
	case errors.Is(err, mortise.ErrQuota):
		return errQuota
	case errors.Is(err, mortise.ErrHeld):
		return errHeld
	case errors.Is(err, mortise.ErrUnavailable):
		return errUnavailable
	case errors.Is(err, mortise.ErrSessionEnded):
		return errClosed
	case errors.Is(err, mortise.ErrUnknown):
		return errUnknown
	}
	return errOther
}

func (c *goCall) run(ctx context.Context) (err error) {
	switch on := c.on; c.Op {
	case opOpen:
		return c.open(ctx)
	case opConnect:
		return on.client.Connect(ctx)
	case opLock:
		return c.lock(ctx)
	case opLockAll:
		return c.lockAll(ctx)
	case opLockAny:
		if c.Count != 0 {
			return c.lockSome(ctx)
		}
		return c.lockAny(ctx)
	case opShare:
		return on.client.Share(ctx, mortise.Group{Name: c.Name, Partitions: c.Partitions, Work: c.work,
			Options: c.options()})
	case opReserve:
		reserve := on.client.Reserve
		if c.Try {
			reserve = on.client.TryReserve
		}
		c.result.Handle, err = reserve(ctx, c.Name, c.Duration.duration())
		return err
	case opUnreserve:
		unreserve := on.client.Unreserve
		if c.Try {
			unreserve = on.client.TryUnreserve
		}
		c.result.Running, err = unreserve(ctx, c.Handle)
		return err
	case opShow:
		info, err := on.client.Describe(ctx, c.Name)
		c.report(info.Reservation)
		return err
	case opList:
		for info, err := range on.client.List(ctx, c.Name) {
			c.report(info.Reservation)
			return err
		}
	case opCount:
		for _, err := range on.client.List(ctx, c.Name) {
			if err != nil {
				return err
			}
			c.result.Count++
		}
	case opFence:
		return on.fence(ctx, c.Endpoint)
	case opExtend:
		return on.grant.ExtendReservation(ctx, c.Duration.duration())
	case opEnd:
		return on.grant.EndReservation(ctx)
	case opSetMinHold:
		c.result.Running, err = on.grant.SetMinHold(ctx, c.Duration.duration())
		return err
	case opScope:
		if c.Handle != "" || c.Mode != "" {
			if err := c.lock(ctx); err != nil {
				return err
			}
			return c.grant.Do(ctx, c.body)
		}
		return on.client.Do(ctx, c.Name, c.body, c.options()...)
	case opCampaign:
		lead := func(ctx context.Context, t *mortise.Term) error { return c.body(ctx, t.Grant()) }
		return on.client.Campaign(ctx, mortise.Candidate{Name: c.Name, Lead: lead, Options: c.options()})
	case opWatch:
		c.next, _ = iter.Pull2(on.client.Watch(ctx, c.Name))
		_, err, _ := c.next()
		return err
	case opNext:
		info, err, _ := on.next()
		c.report(info.Reservation)
		return err
	case opDescribe:
		_, err := on.client.Describe(ctx, c.Name, mortise.WithTier(mortise.Fast))
		return err
	case opClose:
		return on.client.Close(ctx)
	case opCheck:
		return on.held.Err()
	case opRelease:
		return on.held.Release(ctx)
	case opState:
		g := on.grant
		c.result.accessors = accessors{g.Context().Err() == nil, g.Suspended()}
		c.result.TimeLeft = time.Until(g.Deadline()) > 0
	case opEnter:
		return on.grant.Do(ctx, c.body)
	case opAwaitStop:
		if c.In == 0 {
			ctx = on.grant.Context()
		}
		<-ctx.Done()
	case opAwaitResume:
		return on.grant.AwaitResume(context.WithoutCancel(ctx))
	case opForget:
		on.grant, on.held = nil, nil
		runtime.GC()
	case opCancel:
		on.cancel()
	default:
		return errors.ErrUnsupported
	}
	return nil
}

func (c *goCall) open(ctx context.Context) (err error) {
	cfg := mortise.Config{
		Endpoints: strings.Split(c.Endpoint, ","), SessionTTL: c.TTL.duration(),
		AllowPlaintextToken: c.AllowPlaintextToken,
	}
	if c.Redis != "" {
		cfg.FastBackend, err = redislock.New(redislock.Config{Primaries: []string{c.Redis}})
		if err != nil {
			return err
		}
	}
	if c.CAFile != "" {
		cfg.TLSFiles = &mortise.TLSFiles{CA: c.CAFile}
	}
	if c.Token != "" {
		cfg.Credentials = mortise.BearerToken(c.Token)
	}
	if c.Hook != "" {
		cfg.Hook = c.printingHook
	}
	if c.HangingToken {
		cfg.Credentials = mortise.BearerTokenFunc(func(context.Context) (string, error) {
			time.Sleep(time.Minute)
			return "late", nil
		})
	}
	c.client, err = mortise.Open(ctx, cfg)
	return err
}

func (c *goCall) options() []mortise.AcquireOption {
	opts := []mortise.AcquireOption{
		mortise.WithLockDelay(c.LockDelay.duration()), mortise.WithMaxSuspend(c.MaxSuspend.duration()),
		mortise.WithMinHold(c.MinHold.duration()),
	}
	if c.FastTTL > 0 {
		opts = append(opts, mortise.WithTier(mortise.Fast), mortise.WithLockTTL(c.FastTTL.duration()))
	}
	if c.MaxHold > 0 {
		opts = append(opts, mortise.WithMaxHold(c.MaxHold.duration()))
	}
	return opts
}

func (c *goCall) lock(ctx context.Context) error {
	lock, try := c.on.client.Lock, c.on.client.TryLock
	if c.Handle != "" {
		lock, try = c.on.client.Claim, c.on.client.TryClaim
	}
	if c.Try {
		lock = try
	}
	switch c.Mode {
	case "shared":
		lock = c.on.client.RLock
	case "counted":
		acquire := c.on.client.Acquire
		if c.Try {
			acquire = c.on.client.TryAcquire
		}
		lock = func(ctx context.Context, name string, opts ...mortise.AcquireOption) (*mortise.Grant, error) {
			return acquire(ctx, name, mortise.Permits{Take: max(c.Permits, 1), Of: c.Limit}, opts...)
		}
	}
	g, err := lock(ctx, cmp.Or(c.Handle, c.Name), c.options()...)
	if err == nil {
		c.grant, c.held, c.result.Token = g, g, uint64(g.Token())
	}
	return err
}

func (c *goCall) lockAll(ctx context.Context) error {
	lock := c.on.client.LockAll
	if c.Try {
		lock = c.on.client.TryLockAll
	}
	grants, err := lock(ctx, c.Names, c.options()...)
	if err != nil {
		return err
	}
	c.held = grants
	for _, name := range c.Names {
		c.result.Tokens = append(c.result.Tokens, uint64(grants.Get(name).Token()))
	}
	return nil
}

func (c *goCall) lockAny(ctx context.Context) error {
	lock := c.on.client.LockAny
	if c.Try {
		lock = c.on.client.TryLockAny
	}
	g, err := lock(ctx, c.Names, c.options()...)
	if err == nil {
		c.grant, c.held, c.result.Token, c.result.Name = g, g, uint64(g.Token()), g.Name()
	}
	return err
}

func (c *goCall) lockSome(ctx context.Context) error {
	lock := c.on.client.LockSome
	if c.Try {
		lock = c.on.client.TryLockSome
	}
	grants, err := lock(ctx, c.Names, c.Count, c.options()...)
	if err != nil {
		return err
	}
	c.held = grants
	for _, g := range grants.All() {
		c.result.Names = append(c.result.Names, g.Name())
	}
	return nil
}

func (c *goCall) fence(ctx context.Context, url string) (err error) {
	if c.db == nil {
		c.db, err = sql.Open("pgx", url)
		if err != nil {
			return err
		}
	}
	return fence.Table{Dialect: fence.Postgres}.Tx(ctx, c.db, c.grant, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, fencedWrite)
		return err
	})
}

func (c *goCall) work(ctx context.Context, partition int, g *mortise.Grant) error {
	token := uint64(g.Token())
	if slices.Contains(c.Failing, partition) {
		c.emit(reply{Work: &work{Partition: partition, Token: token, Failed: true}})
		return errors.New(workFailure)
	}
	c.emit(reply{Work: &work{Partition: partition, Token: token, Running: true}})
	<-ctx.Done()
	pause(c.Duration)
	valid := g.Err() == nil && g.Check(context.WithoutCancel(ctx)) == nil
	c.emit(reply{Work: &work{Partition: partition, Token: token, Valid: valid}})
	return nil
}

func (c *goCall) body(ctx context.Context, g *mortise.Grant) error {
	c.grant, c.held = g, g
	c.emit(reply{Entered: true, Token: uint64(g.Token())})
	for inner := <-c.inbox; inner.Op != opLeave; inner = <-c.inbox {
		inner.serve(ctx)
	}
	return nil
}
