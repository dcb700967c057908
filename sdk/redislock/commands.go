package redislock

import (
	"context"
	"fmt"
	"strconv"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/redis/go-redis/v9"
)

// The scripts take the lock name as their key, then the token and the TTL in milliseconds.
var (
	acquireScript = redis.NewScript(`
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
	return 1
end` + extendSource)

	extendScript = redis.NewScript(extendSource)

	releaseScript = redis.NewScript(requireHold + `
return redis.call('DEL', KEYS[1])`)
)

// requireHold returns 0 unless the key is a lock with the token. A key without an expiry is an application's data, even
// if its value equals the token. pcall yields a table instead of failing if the key is not a string.
const requireHold = `
local ttl = redis.call('PTTL', KEYS[1])
if ttl < 0 or redis.pcall('GET', KEYS[1]) ~= ARGV[1] then
	return 0
end`

// extendSource never shortens the expiry, because a delayed request could then end a lease that a later one granted.
const extendSource = requireHold + `
if ttl < tonumber(ARGV[2]) then
	redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
return 1`

// execute runs op on one primary.
func execute(ctx context.Context, c *redis.Client, op fast.Op) (fast.Result, error) {
	token, ttl := strconv.FormatUint(op.Token, 10), op.TTL.Milliseconds()
	switch op.Verb {
	case fast.Acquire:
		// A plain SET is cheaper than a script, and suffices for a free lock.
		if err := c.Do(ctx, "SET", op.Name, token, "NX", "PX", ttl).Err(); !isNilReply(err) {
			return fast.Result{OK: err == nil}, err
		}
		if ok, err := acquireScript.Run(ctx, c, []string{op.Name}, token, ttl).Bool(); ok || err != nil {
			return fast.Result{OK: ok}, err
		}
		return fast.Result{Holder: holder(0)}, nil
	case fast.Extend:
		ok, err := extendScript.Run(ctx, c, []string{op.Name}, token, ttl).Bool()
		return fast.Result{OK: ok}, err
	case fast.Release:
		ok, err := releaseScript.Run(ctx, c, []string{op.Name}, token).Bool()
		return fast.Result{OK: ok}, err
	case fast.Describe:
		value, err := c.Get(ctx, op.Name).Result()
		switch {
		case isNilReply(err):
			return fast.Result{}, nil
		case err != nil && !redis.HasErrorPrefix(err, "WRONGTYPE"):
			return fast.Result{}, err
		case value == token:
			return fast.Result{OK: true, Holder: holder(op.Token)}, nil
		}
		return fast.Result{OK: true, Holder: holder(0)}, nil
	}
	return fast.Result{}, fmt.Errorf("unknown verb %d", op.Verb)
}

// isNilReply must not unwrap err: a dial error wraps redis.Nil if the Sentinels do not know the primary.
func isNilReply(err error) bool { return err == redis.Nil }

func holder(token uint64) *lockv1.Holder {
	return &lockv1.Holder{Token: token, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}
}
