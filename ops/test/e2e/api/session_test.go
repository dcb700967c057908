//go:build system

package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// grantHTTP takes a free lock over HTTP and returns its fencing token.
func grantHTTP(t *testing.T, addr string, fields e2e.Object) uint64 {
	t.Helper()
	code, o := e2e.Call(t, addr, "Acquire", fields)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("Acquire %v: %d %v", fields, code, o)
	}
	return o.Number(t, "token")
}

// nameHolds sends a KeepAlive that names holds, given as fencing tokens by lock name, and returns their statuses.
func nameHolds(t *testing.T, addr, session string, tokens map[string]uint64) []e2e.Object {
	t.Helper()
	var holds []e2e.Object
	for name, token := range tokens {
		holds = append(holds, e2e.Object{"name": name, "token": token})
	}
	var statuses []e2e.Object
	cluster.Eventually(t, e2e.ShortTTL, "the state of each hold", func() error { // a result omits a slow shard
		code, o := e2e.Call(t, addr, "KeepAlive", e2e.Object{"session_id": session, "holds": holds})
		statuses = e2e.HoldStatuses(o)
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
func rejection(o e2e.Object) (code, field, message string) {
	e, _ := o["error"].(map[string]any)
	code, _ = e["code"].(string)
	field, _ = e["field"].(string)
	message, _ = e["message"].(string)
	return code, field, message
}

// sessionID returns the public ID (not the session token) of the client's only session.
func sessionID(t *testing.T, addr, client string) string {
	t.Helper()
	_, o := e2e.Call(t, addr, "ListSessions", e2e.Object{"client_prefix": client})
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
			s := e2e.OpenHTTP(t, c.Servers[0].HTTP, client, e2e.ShortTTL)
			held := map[string]uint64{}
			for _, id := range []uint32{1, 2} {
				held[names[id]] = grantHTTP(t, c.Servers[id].HTTP, e2e.Object{
					"session_id": s, "name": names[id], "request_id": fmt.Sprintf("%032x", id),
				})
			}
			switch how {
			case "closed":
				for range 2 { // CloseSession is idempotent
					if code, o := e2e.Call(t, c.Servers[1].HTTP,
						"CloseSession", e2e.Object{"session_id": s}); code != http.StatusOK {
						t.Fatalf("CloseSession: %d %v", code, o)
					}
				}
			case "revoked":
				code, o := e2e.Call(t, c.Servers[1].HTTP, "RevokeSession", e2e.Object{
					"id": sessionID(t, c.Servers[2].HTTP, client), "reason": "a test",
				})
				if code != http.StatusOK || o.Number(t, "holds_released") != 2 || o.Text(t, "client") != client ||
					len(o["released"].([]any)) != 2 {
					t.Fatalf("RevokeSession: %d %v", code, o)
				}
			case "expired":
				for name := range held {
					cluster.Eventually(t, 20*time.Second, "the expiry", func() error {
						if o := e2e.Describe(t, c.Servers[0].HTTP, name); o.Text(t, "holder") != "" {
							return fmt.Errorf("%s is held by %v", name, o["holder"])
						}
						return nil
					})
				}
			}
			for i, g := range c.Servers {
				for name := range held {
					if o := e2e.Describe(t, g.HTTP, name); o.Text(t, "holder") != "" {
						t.Errorf("%s is held by %v", name, o["holder"])
					}
				}
				for id, name := range names {
					if held[name] == 0 && how != "revoked" {
						continue
					}
					for _, fields := range []e2e.Object{
						{"session_id": s, "name": name},
						{"session_id": s, "name": name, "request_id": fmt.Sprintf("%032x", id)},
					} {
						code, o := e2e.Call(t, g.HTTP, "Acquire", fields)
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
				if code, o := e2e.Call(t, g.HTTP, "KeepAlive", e2e.Object{"session_id": s}); code != http.StatusOK ||
					len(e2e.HoldStatuses(o)) > 0 {
					t.Errorf("KeepAlive at gateway %d: %d %v", i, code, o)
				}
				for _, h := range nameHolds(t, g.HTTP, s, held) {
					if h["state"] != "lost" || h["reason"] != how ||
						how == "revoked" && (h["comment"] != "a test" || h["actor"] == "") {
						t.Errorf("named hold at gateway %d: %v", i, h)
					}
				}
				for name, token := range held {
					if code, o := e2e.Call(t, g.HTTP, "Release", e2e.Object{"session_id": s, "name": name,
						"token": token}); code == http.StatusOK {
						t.Errorf("Release at gateway %d: %v", i, o)
					}
					if code, o := e2e.Call(t, g.HTTP, "Cancel", e2e.Object{"session_id": s, "name": name,
						"request_id": fmt.Sprintf("%032x", 99)}); code != http.StatusOK {
						t.Errorf("Cancel of %s at gateway %d: %d %v", name, i, code, o)
					}
				}
			}
			if _, o := e2e.Call(t, c.Servers[0].HTTP,
				"ListSessions", e2e.Object{"client_prefix": client}); len(o["sessions"].([]any)) != 0 {
				t.Errorf("the session is still listed: %v", o)
			}
			code, o := e2e.Call(t, c.HTTP, "Acquire", e2e.Object{"session_id": s, "name": names[1], "seq": 1})
			if granted := o["granted"] == true; granted != (how == "expired") {
				t.Errorf("Acquire with a seq: %d %v; want a grant only after an expiry", code, o)
			}
			if how == "expired" {
				grantHTTP(t, c.HTTP, e2e.Object{"session_id": s, "name": names[3]})
			}
		})
	}

	t.Run("any gateway renews", func(t *testing.T) {
		names := c.NamePerShard("roaming/")
		s := e2e.OpenHTTP(t, c.Servers[0].HTTP, "roaming", e2e.ShortTTL)
		idle := e2e.OpenHTTP(t, c.Servers[0].HTTP, "idle", e2e.ShortTTL)
		token := grantHTTP(t, c.HTTP, e2e.Object{"session_id": idle, "name": "roaming/idle"})
		e2e.Call(t, c.HTTP, "Release", e2e.Object{"session_id": idle, "name": "roaming/idle", "token": token})
		held := map[string]uint64{}
		for id := range uint32(3) {
			held[names[id+1]] = grantHTTP(t, c.Servers[id].HTTP, e2e.Object{"session_id": s, "name": names[id+1]})
		}
		for i := range 14 { // outlasts the TTL
			cluster.Eventually(t, e2e.ShortTTL, "a complete renewal", func() error { // a result omits a slow shard
				code, o := e2e.Call(t, c.Servers[i%3].HTTP, "KeepAlive", e2e.Object{"session_id": s})
				if code != http.StatusOK {
					t.Fatalf("KeepAlive %d: %d %v", i, code, o)
				}
				if !maps.Equal(e2e.RenewedHolds(o), held) || o.Number(t, "lease_for_ms") < 1000 {
					return fmt.Errorf("KeepAlive %d: %d %v", i, code, o)
				}
				return nil
			})
			time.Sleep(600 * time.Millisecond)
		}
		for name := range held {
			if o := e2e.Describe(t, c.Servers[0].HTTP, name); o.Text(t, "holder") != "roaming" {
				t.Errorf("a renewing session lost its lock: %v", o)
			}
		}
		// A session without holds needs no renewals.
		grantHTTP(t, c.Servers[2].HTTP, e2e.Object{"session_id": idle, "name": "roaming/idle"})
	})
}

var _ = sample.Add(TestRepeatedRequests)

// TestRepeatedRequests checks deduplication by request ID. A retry returns the original grant, is rejected if
// its parameters differ, and never acquires the lock again after the hold has ended.
func TestRepeatedRequests(t *testing.T) {
	dev := e2e.Shared.Use(t)
	s := dev.Session(t, "repeater")
	acquire := func(name, id string, more e2e.Object) (int, e2e.Object) {
		f := e2e.Object{"session_id": s, "name": name, "request_id": id}
		for k, v := range more {
			f[k] = v
		}
		return e2e.Call(t, dev.HTTP, "Acquire", f)
	}
	id := func(n int) string { return fmt.Sprintf("%032x", n) }
	params := e2e.Object{"mode": "counted", "limit": 3, "permits": 2, "lock_delay_ms": 1000}
	code, o := acquire("repeat/counted", id(1), params)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("%d %v", code, o)
	}
	token := o.Number(t, "token")
	if _, o := acquire("repeat/counted", id(1), params); o["granted"] != true || o.Number(t, "token") != token {
		t.Errorf("retry did not return the original grant: %v", o)
	}
	for desc, other := range map[string]e2e.Object{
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
	for desc, end := range map[string]func(name string, n int, token uint64) (int, e2e.Object){
		"released": func(name string, n int, token uint64) (int, e2e.Object) {
			return e2e.Call(t, dev.HTTP, "Release", e2e.Object{
				"session_id": s, "name": name, "token": token, "request_id": id(n),
			})
		},
		"cancelled": func(name string, n int, _ uint64) (int, e2e.Object) {
			return e2e.Call(t, dev.HTTP, "Cancel", e2e.Object{"session_id": s, "name": name, "request_id": id(n)})
		},
		"forced": func(name string, _ int, _ uint64) (int, e2e.Object) {
			return e2e.Call(t, dev.HTTP, "ForceRelease", e2e.Object{"name": name, "reason": "a test"})
		},
	} {
		n := 10 + len(desc)
		name := "repeat/" + desc
		_, o := acquire(name, id(n), nil)
		if code, o := end(name, n, o.Number(t, "token")); code != http.StatusOK {
			t.Errorf("%s: %d %v", desc, code, o)
		}
		if code, o := acquire(name, id(n), nil); code == http.StatusOK {
			t.Errorf("a request id whose hold was %s is granted again: %v", desc, o)
		}
		if o := e2e.Describe(t, dev.HTTP, name); o.Text(t, "holder") != "" {
			t.Errorf("%s is held after it was %s: %v", name, desc, o)
		}
	}
	// A cancel that arrives before its acquire.
	if code, o := e2e.Call(t, dev.HTTP, "Cancel", e2e.Object{"session_id": s, "name": "repeat/first",
		"request_id": id(30)}); code != http.StatusOK {
		t.Errorf("Cancel: %d %v", code, o)
	}
	if code, o := acquire("repeat/first", id(30), nil); code != http.StatusConflict {
		t.Errorf("an acquire after its cancel: %d %v", code, o)
	}
}

// TestReleaseByOtherSession checks that a release with a session token can free only that session's hold.
func TestReleaseByOtherSession(t *testing.T) {
	dev := e2e.Shared.Use(t)
	holder, foreign := dev.Session(t, "owner"), dev.Session(t, "stranger")
	token := grantHTTP(t, dev.HTTP, e2e.Object{"session_id": holder, "name": "stranger/lock"})
	for range 2 { // the second time, the session is known to the lock's shard
		code, o := e2e.Call(t, dev.HTTP, "Release",
			e2e.Object{"session_id": foreign, "name": "stranger/lock", "token": token})
		if e, field, _ := rejection(o); code != http.StatusBadRequest || e != "FAILED_PRECONDITION" ||
			field != "session_id" {
			t.Errorf("release by another session: %d %v", code, o)
		}
	}
	if o := e2e.Describe(t, dev.HTTP, "stranger/lock"); o.Text(t, "holder") != "owner" {
		t.Fatalf("another session freed the lock: %v", o)
	}
	for range 2 {
		if code, o := e2e.Call(t, dev.HTTP, "Release", e2e.Object{"session_id": holder, "name": "stranger/lock",
			"token": token}); code != http.StatusOK {
			t.Errorf("the owner's release: %d %v", code, o)
		}
	}
	// Without a session, the fencing token alone authorizes the release.
	token = grantHTTP(t, dev.HTTP, e2e.Object{"session_id": holder, "name": "stranger/lock"})
	if code, o := e2e.Call(t, dev.HTTP, "Release",
		e2e.Object{"name": "stranger/lock", "token": token}); code != http.StatusOK {
		t.Errorf("a release without a session: %d %v", code, o)
	}
}

// TestForceReleaseIsReported checks that KeepAlive reports the actor and comment of a forced release and
// still renews the other hold, and that no lock-delay applies.
func TestForceReleaseIsReported(t *testing.T) {
	dev := e2e.Shared.Use(t)
	s := dev.Session(t, "forced")
	token := grantHTTP(t, dev.HTTP, e2e.Object{"session_id": s, "name": "forced/lock", "lock_delay_ms": 60000})
	kept := grantHTTP(t, dev.HTTP, e2e.Object{"session_id": s, "name": "forced/kept"})
	code, o := e2e.Call(t, dev.HTTP, "ForceRelease", e2e.Object{"name": "forced/lock", "reason": "stuck for hours"})
	released, _ := o["released"].([]any)
	if code != http.StatusOK || o.Number(t, "holds_released") != 1 || len(released) != 1 ||
		released[0].(map[string]any)["holder"] != "forced" {
		t.Fatalf("ForceRelease: %d %v", code, o)
	}
	_, o = e2e.Call(t, dev.HTTP, "KeepAlive", e2e.Object{"session_id": s})
	if !maps.Equal(e2e.RenewedHolds(o), map[string]uint64{"forced/kept": kept}) || o.Number(t, "lease_for_ms") == 0 {
		t.Errorf("KeepAlive: %v", o)
	}
	h := nameHolds(t, dev.HTTP, s, map[string]uint64{"forced/lock": token})[0]
	if h["state"] != "lost" || h["reason"] != "forced" || h["comment"] != "stuck for hours" || h["actor"] == "" {
		t.Errorf("the named hold: %v", h)
	}
	if o := e2e.Describe(t, dev.HTTP, "forced/lock"); o.Number(t, "delayed_ms") != 0 {
		t.Errorf("a lock-delay after a forced release: %v", o)
	}
	grantHTTP(t, dev.HTTP, e2e.Object{"session_id": s, "name": "forced/lock"})
	if o := e2e.Describe(t, dev.HTTP, "forced/kept"); o.Number(t, "token") != kept {
		t.Errorf("the other lock: %v", o)
	}
}

// TestDescribeShowsAll checks that Describe reports a semaphore's limit and queue, and the lock-delay after
// an expiry.
func TestDescribeShowsAll(t *testing.T) {
	dev := e2e.Shared.Use(t)
	s, w := dev.Session(t, "described"), dev.Session(t, "queued")
	token := grantHTTP(t, dev.HTTP, e2e.Object{
		"session_id": s, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2,
	})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _, _ = e2e.TryCall(dev.HTTP, "Acquire", e2e.Object{
			"session_id": w, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2, "wait_ms": 30000,
		})
	}()
	cluster.Eventually(t, 20*time.Second, "the queue", func() error {
		o := e2e.Describe(t, dev.HTTP, "described/counted")
		q, _ := o["queue"].([]any)
		if len(q) != 1 || q[0].(map[string]any)["client"] != "queued" || o.Number(t, "limit") != 3 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
	e2e.Call(t, dev.HTTP, "Release", e2e.Object{"session_id": s, "name": "described/counted", "token": token})
	<-done
	short := e2e.OpenHTTP(t, dev.HTTP, "delayed", e2e.ShortTTL)
	grantHTTP(t, dev.HTTP, e2e.Object{"session_id": short, "name": "described/delayed", "lock_delay_ms": 60000})
	cluster.Eventually(t, 20*time.Second, "the lock-delay", func() error {
		o := e2e.Describe(t, dev.HTTP, "described/delayed")
		if n := o.Number(t, "delayed_ms"); n == 0 || n > 60000 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
}

// TestRevokedSessionIsNotified revokes the sessions of a holder and a waiter. Both must be notified promptly,
// and the next waiter must get the lock.
func TestRevokedSessionIsNotified(t *testing.T) {
	dev := e2e.Shared.Use(t)
	holder := e2e.Open(t, "to-be-revoked-holder", 10*time.Second, dev.GRPC)
	waiter := e2e.Open(t, "to-be-revoked-waiter", 10*time.Second, dev.GRPC)
	next := e2e.Open(t, "next", 10*time.Second, dev.GRPC)
	const name = "revoked/lock"
	g := e2e.Lock(t, holder, name, 10*time.Second)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	waiterErr, nextErr := make(chan error, 1), make(chan error, 1)
	go func() {
		_, err := waiter.Lock(ctx, name)
		waiterErr <- err
	}()
	e2e.AwaitWaiters(t, dev.HTTP, name, 1)
	go func() {
		_, err := next.Lock(ctx, name)
		nextErr <- err
	}()
	e2e.AwaitWaiters(t, dev.HTTP, name, 2)
	for _, client := range []string{"to-be-revoked-waiter", "to-be-revoked-holder"} {
		id := sessionID(t, dev.HTTP, client)
		if code, o := e2e.Call(t, dev.HTTP, "RevokeSession", e2e.Object{"id": id,
			"reason": "end-to-end test"}); code != http.StatusOK {
			t.Fatalf("revoke %s: %d %v", client, code, o)
		}
	}
	// Both limits are below two thirds of the TTL, so that lease expiry cannot pass for the notification.
	within := time.After(e2e.Pick(6*time.Second, 10*time.Second/3+time.Second))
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
