package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// openHTTP opens a session for HTTP calls.
func openHTTP(t *testing.T, addr, client string, ttl time.Duration) string {
	t.Helper()
	code, o := call(t, addr, "OpenSession", object{"client": client, "ttl_ms": ttl.Milliseconds()})
	if code != http.StatusOK {
		t.Fatalf("OpenSession: %d %v", code, o)
	}
	return o.text(t, "session_id")
}

// grantHTTP takes a free lock over HTTP and returns its fencing token.
func grantHTTP(t *testing.T, addr string, fields object) uint64 {
	t.Helper()
	code, o := call(t, addr, "Acquire", fields)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("Acquire %v: %d %v", fields, code, o)
	}
	return o.number(t, "token")
}

// holdStatuses returns the entries of `holds` in the response to a KeepAlive.
func holdStatuses(o object) (statuses []object) {
	holds, _ := o["holds"].([]any)
	for _, h := range holds {
		statuses = append(statuses, h.(map[string]any))
	}
	return statuses
}

// renewedHolds returns the fencing tokens of the holds that a KeepAlive lists as renewed, by lock name.
func renewedHolds(o object) map[string]uint64 {
	tokens := map[string]uint64{}
	for _, h := range holdStatuses(o) {
		if h["state"] == "held" {
			token, _ := h["token"].(json.Number).Int64()
			tokens[h["name"].(string)] = uint64(token)
		}
	}
	return tokens
}

// nameHolds sends a KeepAlive that names holds, given as fencing tokens by lock name, and returns their statuses.
func nameHolds(t *testing.T, addr, session string, tokens map[string]uint64) []object {
	t.Helper()
	var holds []object
	for name, token := range tokens {
		holds = append(holds, object{"name": name, "token": token})
	}
	var statuses []object
	cluster.Eventually(t, shortTTL, "the state of each hold", func() error { // a result omits a slow shard
		code, o := call(t, addr, "KeepAlive", object{"session_id": session, "holds": holds})
		statuses = holdStatuses(o)
		if len(statuses) != len(holds) {
			t.Fatalf("KeepAlive for %v: %d %v", holds, code, o)
		}
		for _, h := range statuses {
			if h["state"] == "unknown" {
				return fmt.Errorf("got %v", h)
			}
		}
		return nil
	})
	return statuses
}

// rejection returns the error fields of a response. They are empty if the call succeeded.
func rejection(o object) (code, field, message string) {
	e, _ := o["error"].(map[string]any)
	code, _ = e["code"].(string)
	field, _ = e["field"].(string)
	message, _ = e["message"].(string)
	return code, field, message
}

// sessionID returns the public ID (not the session token) of the client's only session.
func sessionID(t *testing.T, addr, client string) string {
	t.Helper()
	_, o := call(t, addr, "ListSessions", object{"client_prefix": client})
	list, _ := o["sessions"].([]any)
	if len(list) != 1 {
		t.Fatalf("sessions of %s: %v", client, o)
	}
	id, _ := list[0].(map[string]any)["id"].(string)
	return id
}

// TestEndedSessions checks that every gateway rejects a closed, revoked or expired session in the shards that it used,
// and a revoked one in all shards. KeepAlive must report the lost holds with the reason.
func TestEndedSessions(t *testing.T) {
	c := cluster.Start(t, 3)
	for _, how := range []string{"closed", "revoked", "expired"} {
		t.Run(how, func(t *testing.T) {
			client := "ended-" + how
			names := c.NamePerShard(client + "/")
			s := openHTTP(t, c.Servers[0].HTTP, client, shortTTL)
			held := map[string]uint64{}
			for _, id := range []uint32{1, 2} {
				held[names[id]] = grantHTTP(t, c.Servers[id].HTTP, object{
					"session_id": s, "name": names[id], "request_id": fmt.Sprintf("%032x", id),
				})
			}
			switch how {
			case "closed":
				for range 2 { // CloseSession is idempotent
					if code, o := call(t, c.Servers[1].HTTP,
						"CloseSession", object{"session_id": s}); code != http.StatusOK {
						t.Fatalf("CloseSession: %d %v", code, o)
					}
				}
			case "revoked":
				code, o := call(t, c.Servers[1].HTTP, "RevokeSession", object{
					"id": sessionID(t, c.Servers[2].HTTP, client), "reason": "a test",
				})
				if code != http.StatusOK || o.number(t, "holds_released") != 2 || o.text(t, "client") != client ||
					len(o["released"].([]any)) != 2 {
					t.Fatalf("RevokeSession: %d %v", code, o)
				}
			case "expired":
				for name := range held {
					cluster.Eventually(t, 20*time.Second, "the expiry", func() error {
						if o := describe(t, c.Servers[0].HTTP, name); o.text(t, "holder") != "" {
							return fmt.Errorf("%s is held by %v", name, o["holder"])
						}
						return nil
					})
				}
			}
			for i, g := range c.Servers {
				for name := range held {
					if o := describe(t, g.HTTP, name); o.text(t, "holder") != "" {
						t.Errorf("%s is held by %v", name, o["holder"])
					}
				}
				for id, name := range names {
					if held[name] == 0 && how != "revoked" {
						continue
					}
					for _, fields := range []object{
						{"session_id": s, "name": name},
						{"session_id": s, "name": name, "request_id": fmt.Sprintf("%032x", id)},
					} {
						code, o := call(t, g.HTTP, "Acquire", fields)
						e, field, message := rejection(o)
						if code != http.StatusBadRequest || e != "FAILED_PRECONDITION" || field != "session_id" ||
							!strings.Contains(message, "has ended") {
							t.Errorf("Acquire at gateway %d in shard %d: %d %v", i, id, code, o)
						}
						if how == "revoked" && !strings.Contains(message, "a test") {
							t.Errorf("%q does not contain the reason for the revocation", message)
						}
					}
				}
				if code, o := call(t, g.HTTP, "KeepAlive", object{"session_id": s}); code != http.StatusOK ||
					len(holdStatuses(o)) > 0 {
					t.Errorf("KeepAlive at gateway %d: %d %v", i, code, o)
				}
				for _, h := range nameHolds(t, g.HTTP, s, held) {
					if h["state"] != "lost" || h["reason"] != how ||
						how == "revoked" && (h["comment"] != "a test" || h["actor"] == "") {
						t.Errorf("named hold at gateway %d: %v", i, h)
					}
				}
				for name, token := range held {
					if code, o := call(t, g.HTTP, "Release", object{"session_id": s, "name": name,
						"token": token}); code == http.StatusOK {
						t.Errorf("Release at gateway %d: %v", i, o)
					}
					if code, o := call(t, g.HTTP, "Cancel", object{"session_id": s, "name": name,
						"request_id": fmt.Sprintf("%032x", 99)}); code != http.StatusOK {
						t.Errorf("Cancel of %s at gateway %d: %d %v", name, i, code, o)
					}
				}
			}
			if _, o := call(t, c.Servers[0].HTTP,
				"ListSessions", object{"client_prefix": client}); len(o["sessions"].([]any)) != 0 {
				t.Errorf("the session is still listed: %v", o)
			}
			code, o := call(t, c.HTTP, "Acquire", object{"session_id": s, "name": names[1], "seq": 1})
			if granted := o["granted"] == true; granted != (how == "expired") {
				t.Errorf("Acquire with a seq: %d %v; want a grant only after an expiry", code, o)
			}
			if how == "expired" {
				grantHTTP(t, c.HTTP, object{"session_id": s, "name": names[3]})
			}
		})
	}

	t.Run("any gateway renews", func(t *testing.T) {
		names := c.NamePerShard("roaming/")
		s, idle := openHTTP(t, c.Servers[0].HTTP, "roaming", shortTTL), openHTTP(t, c.Servers[0].HTTP, "idle", shortTTL)
		token := grantHTTP(t, c.HTTP, object{"session_id": idle, "name": "roaming/idle"})
		call(t, c.HTTP, "Release", object{"session_id": idle, "name": "roaming/idle", "token": token})
		held := map[string]uint64{}
		for id := range uint32(3) {
			held[names[id+1]] = grantHTTP(t, c.Servers[id].HTTP, object{"session_id": s, "name": names[id+1]})
		}
		for i := range 14 { // outlasts the TTL
			cluster.Eventually(t, shortTTL, "a complete renewal", func() error { // a result omits a slow shard
				code, o := call(t, c.Servers[i%3].HTTP, "KeepAlive", object{"session_id": s})
				if code != http.StatusOK {
					t.Fatalf("KeepAlive %d: %d %v", i, code, o)
				}
				if !maps.Equal(renewedHolds(o), held) || o.number(t, "lease_for_ms") < 1000 {
					return fmt.Errorf("KeepAlive %d: %d %v", i, code, o)
				}
				return nil
			})
			time.Sleep(600 * time.Millisecond)
		}
		for name := range held {
			if o := describe(t, c.Servers[0].HTTP, name); o.text(t, "holder") != "roaming" {
				t.Errorf("a renewing session lost its lock: %v", o)
			}
		}
		// A session without holds needs no renewals.
		grantHTTP(t, c.Servers[2].HTTP, object{"session_id": idle, "name": "roaming/idle"})
	})
}

// TestRepeatedRequests checks deduplication by request ID. A retry returns the original grant, is rejected if
// its parameters differ, and never acquires the lock again after the hold has ended.
func TestRepeatedRequests(t *testing.T) {
	dev := shared.use(t)
	s := dev.session(t, "repeater")
	acquire := func(name, id string, more object) (int, object) {
		f := object{"session_id": s, "name": name, "request_id": id}
		for k, v := range more {
			f[k] = v
		}
		return call(t, dev.http, "Acquire", f)
	}
	id := func(n int) string { return fmt.Sprintf("%032x", n) }
	params := object{"mode": "counted", "limit": 3, "permits": 2, "lock_delay_ms": 1000}
	code, o := acquire("repeat/counted", id(1), params)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("%d %v", code, o)
	}
	token := o.number(t, "token")
	if _, o := acquire("repeat/counted", id(1), params); o["granted"] != true || o.number(t, "token") != token {
		t.Errorf("retry did not return the original grant: %v", o)
	}
	for desc, other := range map[string]object{
		"permits":       {"mode": "counted", "limit": 3, "permits": 1, "lock_delay_ms": 1000},
		"limit":         {"mode": "counted", "limit": 4, "permits": 2, "lock_delay_ms": 1000},
		"lock_delay_ms": {"mode": "counted", "limit": 3, "permits": 2},
		"wait_ms":       {"mode": "counted", "limit": 3, "permits": 2, "lock_delay_ms": 1000, "wait_ms": 5},
		"mode":          {"lock_delay_ms": 1000},
	} {
		code, o := acquire("repeat/counted", id(1), other)
		if e, field, message := rejection(o); code != http.StatusBadRequest || e != "INVALID_ARGUMENT" ||
			field != "request_id" || !strings.Contains(message, desc) {
			t.Errorf("retry with a different %s: %d %v", desc, code, o)
		}
	}
	for desc, end := range map[string]func(name string, n int, token uint64) (int, object){
		"released": func(name string, n int, token uint64) (int, object) {
			return call(t, dev.http, "Release", object{
				"session_id": s, "name": name, "token": token, "request_id": id(n),
			})
		},
		"cancelled": func(name string, n int, _ uint64) (int, object) {
			return call(t, dev.http, "Cancel", object{"session_id": s, "name": name, "request_id": id(n)})
		},
		"forced": func(name string, _ int, _ uint64) (int, object) {
			return call(t, dev.http, "ForceRelease", object{"name": name, "reason": "a test"})
		},
	} {
		n := 10 + len(desc)
		name := "repeat/" + desc
		_, o := acquire(name, id(n), nil)
		if code, o := end(name, n, o.number(t, "token")); code != http.StatusOK {
			t.Errorf("%s: %d %v", desc, code, o)
		}
		if code, o := acquire(name, id(n), nil); code == http.StatusOK {
			t.Errorf("a request id whose hold was %s is granted again: %v", desc, o)
		}
		if o := describe(t, dev.http, name); o.text(t, "holder") != "" {
			t.Errorf("%s is held after it was %s: %v", name, desc, o)
		}
	}
	// A cancel that arrives before its acquire.
	if code, o := call(t, dev.http, "Cancel", object{"session_id": s, "name": "repeat/first",
		"request_id": id(30)}); code != http.StatusOK {
		t.Errorf("Cancel: %d %v", code, o)
	}
	if code, o := acquire("repeat/first", id(30), nil); code != http.StatusConflict {
		t.Errorf("an acquire after its cancel: %d %v", code, o)
	}
}

// TestReleaseByOtherSession checks that a release with a session token can free only that session's hold.
func TestReleaseByOtherSession(t *testing.T) {
	dev := shared.use(t)
	holder, foreign := dev.session(t, "owner"), dev.session(t, "stranger")
	token := grantHTTP(t, dev.http, object{"session_id": holder, "name": "stranger/lock"})
	for range 2 { // the second time, the session is known to the lock's shard
		code, o := call(t, dev.http, "Release", object{"session_id": foreign, "name": "stranger/lock", "token": token})
		if e, field, _ := rejection(o); code != http.StatusBadRequest || e != "FAILED_PRECONDITION" ||
			field != "session_id" {
			t.Errorf("release by another session: %d %v", code, o)
		}
	}
	if o := describe(t, dev.http, "stranger/lock"); o.text(t, "holder") != "owner" {
		t.Fatalf("another session freed the lock: %v", o)
	}
	for range 2 {
		if code, o := call(t, dev.http, "Release", object{"session_id": holder, "name": "stranger/lock",
			"token": token}); code != http.StatusOK {
			t.Errorf("the owner's release: %d %v", code, o)
		}
	}
	// Without a session, the fencing token alone authorizes the release.
	token = grantHTTP(t, dev.http, object{"session_id": holder, "name": "stranger/lock"})
	if code, o := call(t, dev.http, "Release", object{"name": "stranger/lock", "token": token}); code != http.StatusOK {
		t.Errorf("a release without a session: %d %v", code, o)
	}
}

// TestForceReleaseIsReported checks that KeepAlive reports the actor and comment of a forced release and
// still renews the other hold, and that no lock-delay applies.
func TestForceReleaseIsReported(t *testing.T) {
	dev := shared.use(t)
	s := dev.session(t, "forced")
	token := grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/lock", "lock_delay_ms": 60000})
	kept := grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/kept"})
	code, o := call(t, dev.http, "ForceRelease", object{"name": "forced/lock", "reason": "stuck for hours"})
	released, _ := o["released"].([]any)
	if code != http.StatusOK || o.number(t, "holds_released") != 1 || len(released) != 1 ||
		released[0].(map[string]any)["holder"] != "forced" {
		t.Fatalf("ForceRelease: %d %v", code, o)
	}
	_, o = call(t, dev.http, "KeepAlive", object{"session_id": s})
	if !maps.Equal(renewedHolds(o), map[string]uint64{"forced/kept": kept}) || o.number(t, "lease_for_ms") == 0 {
		t.Errorf("KeepAlive: %v", o)
	}
	h := nameHolds(t, dev.http, s, map[string]uint64{"forced/lock": token})[0]
	if h["state"] != "lost" || h["reason"] != "forced" || h["comment"] != "stuck for hours" || h["actor"] == "" {
		t.Errorf("the named hold: %v", h)
	}
	if o := describe(t, dev.http, "forced/lock"); o.number(t, "delayed_ms") != 0 {
		t.Errorf("a lock-delay after a forced release: %v", o)
	}
	grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/lock"})
	if o := describe(t, dev.http, "forced/kept"); o.number(t, "token") != kept {
		t.Errorf("the other lock: %v", o)
	}
}

// TestDescribeShowsAll checks that Describe reports a semaphore's limit and queue, and the lock-delay after
// an expiry.
func TestDescribeShowsAll(t *testing.T) {
	dev := shared.use(t)
	s, w := dev.session(t, "described"), dev.session(t, "queued")
	token := grantHTTP(t, dev.http, object{
		"session_id": s, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2,
	})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _, _ = tryCall(dev.http, "Acquire", object{
			"session_id": w, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2, "wait_ms": 30000,
		})
	}()
	cluster.Eventually(t, 20*time.Second, "the queue", func() error {
		o := describe(t, dev.http, "described/counted")
		q, _ := o["queue"].([]any)
		if len(q) != 1 || q[0].(map[string]any)["client"] != "queued" || o.number(t, "limit") != 3 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
	call(t, dev.http, "Release", object{"session_id": s, "name": "described/counted", "token": token})
	<-done
	short := openHTTP(t, dev.http, "delayed", shortTTL)
	grantHTTP(t, dev.http, object{"session_id": short, "name": "described/delayed", "lock_delay_ms": 60000})
	cluster.Eventually(t, 20*time.Second, "the lock-delay", func() error {
		o := describe(t, dev.http, "described/delayed")
		if n := o.number(t, "delayed_ms"); n == 0 || n > 60000 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
}

// TestRevokedSessionIsNotified revokes the sessions of a holder and a waiter. Both must be notified promptly,
// and the next waiter must get the lock.
func TestRevokedSessionIsNotified(t *testing.T) {
	dev := shared.use(t)
	holder := open(t, "to-be-revoked-holder", 10*time.Second, dev.grpc)
	waiter := open(t, "to-be-revoked-waiter", 10*time.Second, dev.grpc)
	next := open(t, "next", 10*time.Second, dev.grpc)
	const name = "revoked/lock"
	g := lock(t, holder, name, 10*time.Second)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	waiterErr, nextErr := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := waiter.Lock(ctx, name)
		waiterErr <- err
	}()
	awaitWaiters(t, dev.http, name, 1)
	go func() {
		_, err := next.Lock(ctx, name)
		nextErr <- err
	}()
	awaitWaiters(t, dev.http, name, 2)
	for _, client := range []string{"to-be-revoked-waiter", "to-be-revoked-holder"} {
		id := sessionID(t, dev.http, client)
		if code, o := call(t, dev.http, "RevokeSession", object{"id": id,
			"reason": "end-to-end test"}); code != http.StatusOK {
			t.Fatalf("revoke %s: %d %v", client, code, o)
		}
	}
	// Both limits are below two thirds of the TTL, so that lease expiry cannot pass for the notification.
	within := time.After(pick(6*time.Second, 10*time.Second/3+time.Second))
	select {
	case err := <-waiterErr:
		if err == nil {
			t.Error("the revoked waiter got the lock")
		}
	case <-within:
		t.Error("the revoked waiter was not notified in time")
	}
	select {
	case <-g.Context().Done():
		var lost *mortise.LostError
		if !errors.As(g.Err(), &lost) {
			t.Errorf("the revoked holder's Err is %v", g.Err())
		}
	case <-within:
		t.Error("the revoked holder was not notified in time")
	}
	select {
	case err := <-nextErr:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(5 * time.Second):
		t.Error("the next waiter was not granted the revoked holder's lock")
	}
}
