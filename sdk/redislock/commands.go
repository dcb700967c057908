package redislock

import (
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// scripts take the lock name as their key, then the token and the TTL in milliseconds. They return 0 unless the result
// is OK. They are short enough to be sent each time, so that no operation needs a second round trip.
var scripts = map[fast.Verb]string{
	fast.Acquire: `
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
	return 1
end` + extendSource,

	fast.Extend: extendSource,

	fast.Release: requireHold + `
return redis.call('DEL', KEYS[1])`,

	fast.Describe: `
local value = redis.pcall('GET', KEYS[1])
if value == ARGV[1] then
	return 2
end
return value and 1 or 0`,
}

// heldWithToken is the reply to a Describe whose token is the holder's.
const heldWithToken = 2

// requireHold returns 0 unless the key is a lock with the token. A key without an expiry is an application's data, even
// if its value equals the token. pcall yields a table instead of failing if the key is not a string.
//
// A demoted primary may lack a lock that the new one has. A write without effect makes it fail instead of returning 0.
const requireHold = `
local ttl = redis.call('PTTL', KEYS[1])
if ttl == -2 then
	return redis.call('DEL', KEYS[1])
elseif ttl < 0 or redis.pcall('GET', KEYS[1]) ~= ARGV[1] then
	redis.call('SET', KEYS[1], '', 'NX', 'PX', 1)
	return 0
end`

// extendSource never shortens the expiry, because a delayed request could then end a lease that a later one granted.
const extendSource = requireHold + `
if ttl < tonumber(ARGV[2]) then
	redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
return 1`

// resultOf interprets the reply of op's script.
func resultOf(op fast.Op, reply int) fast.Result {
	result := fast.Result{OK: reply != 0}
	switch {
	case reply == heldWithToken:
		result.Holder = holder(op.Token)
	case op.Verb == fast.Describe && result.OK, op.Verb == fast.Acquire && !result.OK:
		result.Holder = holder(0)
	}
	return result
}

func holder(token uint64) *lockv1.Holder {
	return &lockv1.Holder{Token: token, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}
}
