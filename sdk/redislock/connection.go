package redislock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/redis/go-redis/v9"
)

// A connection is the only one to a primary, and is dialed on demand. It is not safe for concurrent use.
//
// A pool would dial whenever Redis or this process is slow, which makes both slower. After a failover, a lease would
// also end before its renewals had found each pooled connection to the old primary.
type connection struct {
	cfg     *Config
	primary string
	conn    *redis.Conn // nil before the first batch and after a failure
	hangUp  context.CancelFunc
}

// execute sets the outcomes of a batch. It returns an error instead if it has reached no working primary, and the next
// call then dials again. The connection is closed when ctx ends.
func (c *connection) execute(ctx context.Context, batch []*request) (err error) {
	deadline := time.Now().Add(c.cfg.redialAfter())
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if c.conn == nil {
		c.open(ctx)
		err = c.conn.Ping(limited).Err() // tells a failed handshake from the error of a command
	}
	if err == nil {
		err = c.roundTrip(limited, batch)
	}
	if err == nil {
		return nil
	}
	c.hangUp()
	c.conn = nil
	switch { // these errors of go-redis are obscure
	case errors.Is(err, redis.Nil):
		return errors.New("no Sentinel monitors a primary of that name")
	case !time.Now().Before(deadline):
		return silenceError(c.cfg.timeout())
	}
	return err
}

// open uses a new client, because one whose dial has failed refuses to dial for a second.
func (c *connection) open(ctx context.Context) {
	client := c.cfg.newClient(c.primary)
	ctx, c.hangUp = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = client.Close() })
	c.conn = client.Conn()
}

func (c *connection) roundTrip(ctx context.Context, batch []*request) error {
	pipeline, commands := c.conn.Pipeline(), make([]*redis.Cmd, len(batch))
	for i, r := range batch {
		commands[i] = pipeline.Eval(ctx, scripts[r.op.Verb], []string{r.op.Name}, r.op.Token, r.op.TTL.Milliseconds())
	}
	_, firstErr := pipeline.Exec(ctx)
	var failure error
	for i, r := range batch {
		reply, err := commands[i].Int()
		if err != nil && !isFromPrimary(err) {
			failure = cmp.Or(failure, commands[i].Err(), firstErr, err)
		}
		r.result, r.err = resultOf(r.op, reply), err
		if r.op.Verb == fast.Release {
			r.result.OK = r.result.OK || r.mayHaveFreed
			r.mayHaveFreed = r.result.OK || err != nil && !isReply(err)
		}
	}
	return failure
}

func isReply(err error) bool {
	_, ok := errors.AsType[redis.Error](err)
	return ok
}

// isFromPrimary reports whether err is a working primary's reply to one command, such as OOM.
func isFromPrimary(err error) bool {
	// Redis 6 wraps the error of a script in other text.
	return isReply(err) && !strings.Contains(err.Error(), "READONLY ") &&
		!redis.HasErrorPrefix(err, "LOADING") && !redis.HasErrorPrefix(err, "MASTERDOWN")
}

func silenceError(timeout time.Duration) error { return fmt.Errorf("no response within %v", timeout) }
