package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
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

// grantHTTP takes a free lock over HTTP and returns its token.
func grantHTTP(t *testing.T, addr string, fields object) uint64 {
	t.Helper()
	code, o := call(t, addr, "Acquire", fields)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("Acquire %v: %d %v", fields, code, o)
	}
	return o.number(t, "token")
}

// rejection is the error of an answer, empty if it is none.
func rejection(o object) (code, field, message string) {
	e, _ := o["error"].(map[string]any)
	code, _ = e["code"].(string)
	field, _ = e["field"].(string)
	message, _ = e["message"].(string)
	return code, field, message
}

// sessionID is the public half of a session's identity, by its client name.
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

// TestEndedSessions: a session that was closed, revoked or expired is over for
// every call at every gateway, in shards where it was and where it was not; it
// is told what it lost and why.
func TestEndedSessions(t *testing.T) {
	c := startServers(t, 3)
	names := c.namesOf()
	for _, how := range []string{"closed", "closed unused", "revoked", "expired"} {
		t.Run(how, func(t *testing.T) {
			client := "ended-" + strings.ReplaceAll(how, " ", "-")
			s := openHTTP(t, c.servers[0].http, client, 2*time.Second)
			held := map[string]uint64{}
			if how != "closed unused" {
				for _, id := range []uint32{1, 2} {
					name := client + "/" + names[id]
					held[name] = grantHTTP(t, c.servers[id%3].http, object{"session_id": s, "name": name, "request_id": fmt.Sprintf("%032x", id)})
				}
			}
			switch how {
			case "closed", "closed unused":
				for range 2 { // again is OK
					if code, o := call(t, c.servers[1].http, "CloseSession", object{"session_id": s}); code != http.StatusOK {
						t.Fatalf("CloseSession: %d %v", code, o)
					}
				}
			case "revoked":
				code, o := call(t, c.servers[1].http, "RevokeSession", object{"id": sessionID(t, c.servers[2].http, client), "reason": "a test"})
				if code != http.StatusOK || o.number(t, "holds_released") != 2 || o.text(t, "client") != client || len(o["released"].([]any)) != 2 {
					t.Fatalf("RevokeSession: %d %v", code, o)
				}
			case "expired":
				for name := range held {
					eventually(t, 20*time.Second, "the expiry", func() error {
						if o := describe(t, c.servers[0].http, name); o.text(t, "holder") != "" {
							return fmt.Errorf("%s is held by %v", name, o["holder"])
						}
						return nil
					})
				}
			}
			for i, g := range c.servers {
				for name := range held {
					if o := describe(t, g.http, name); o.text(t, "holder") != "" {
						t.Errorf("%s is held by %v", name, o["holder"])
					}
				}
				for id, name := range names {
					for _, name := range []string{name, client + "/" + name} {
						fields := object{"session_id": s, "name": name}
						if id <= 2 {
							fields["request_id"] = fmt.Sprintf("%032x", id)
						}
						code, o := call(t, g.http, "Acquire", fields)
						e, field, message := rejection(o)
						if code != http.StatusBadRequest || e != "FAILED_PRECONDITION" || field != "session_id" || !strings.Contains(message, "has ended") {
							t.Errorf("Acquire at gateway %d in shard %d: %d %v", i, id, code, o)
						}
						if how == "revoked" && !strings.Contains(message, "a test") {
							t.Errorf("%q does not say why it was revoked", message)
						}
					}
				}
				code, o := call(t, g.http, "KeepAlive", object{"session_id": s})
				if how == "closed" || how == "closed unused" {
					if e, field, _ := rejection(o); e != "FAILED_PRECONDITION" || field != "session_id" {
						t.Errorf("KeepAlive at gateway %d: %d %v", i, code, o)
					}
				} else {
					lost, _ := o["lost"].([]any)
					if o["renewed"] != false || len(lost) != len(held) {
						t.Errorf("KeepAlive at gateway %d: %d %v", i, code, o)
					}
					for _, l := range lost {
						l := object(l.(map[string]any))
						if held[l.text(t, "name")] != l.number(t, "token") || l["reason"] != how || how == "revoked" && (l["why"] != "a test" || l["by"] == "") {
							t.Errorf("lost at gateway %d: %v, held were %v", i, l, held)
						}
					}
				}
				for name, token := range held {
					if code, o := call(t, g.http, "Release", object{"session_id": s, "name": name, "token": token}); code == http.StatusOK {
						t.Errorf("Release at gateway %d: %v", i, o)
					}
				}
				// A cancel has its aim where the shard remembers the end, and lets nothing
				// of the session in; elsewhere it may not promise that.
				for name := range held {
					if code, o := call(t, g.http, "Cancel", object{"session_id": s, "name": name, "request_id": fmt.Sprintf("%032x", 99)}); code != http.StatusOK {
						t.Errorf("Cancel of %s at gateway %d: %d %v", name, i, code, o)
					}
				}
				code, o = call(t, g.http, "Cancel", object{"session_id": s, "name": "ended/cancel", "request_id": fmt.Sprintf("%032x", 99)})
				if e, field, _ := rejection(o); code != http.StatusOK && (e != "FAILED_PRECONDITION" || field != "session_id") {
					t.Errorf("Cancel at gateway %d: %d %v", i, code, o)
				}
			}
			if _, o := call(t, c.servers[0].http, "ListSessions", object{"client_prefix": client}); len(o["sessions"].([]any)) != 0 {
				t.Errorf("the session lives on: %v", o)
			}
		})
	}

	t.Run("any gateway renews", func(t *testing.T) {
		s, idle := openHTTP(t, c.servers[0].http, "roaming", 2*time.Second), openHTTP(t, c.servers[0].http, "idle", 2*time.Second)
		for id := range uint32(3) {
			grantHTTP(t, c.servers[id].http, object{"session_id": s, "name": "roaming/" + names[id+1]})
		}
		for i := range 12 {
			for _, s := range []string{s, idle} {
				code, o := call(t, c.servers[i%3].http, "KeepAlive", object{"session_id": s})
				if code != http.StatusOK || o["renewed"] != true || len(o["lost"].([]any)) != 0 || o.number(t, "lease_for_ms") < 1000 {
					t.Fatalf("KeepAlive %d: %d %v", i, code, o)
				}
			}
			time.Sleep(600 * time.Millisecond)
		}
		for id := range uint32(3) {
			if o := describe(t, c.servers[0].http, "roaming/"+names[id+1]); o.text(t, "holder") != "roaming" {
				t.Errorf("a lock of a session that renews is free: %v", o)
			}
		}
		grantHTTP(t, c.servers[2].http, object{"session_id": idle, "name": "roaming/idle"})
	})
}

// TestRepeatedRequests: a request id is one acquire: it returns the first
// outcome, whatever became of it, and only for the same wishes.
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
	wishes := object{"mode": "counted", "limit": 3, "permits": 2, "lock_delay_ms": 1000}
	code, o := acquire("repeat/counted", id(1), wishes)
	if code != http.StatusOK || o["granted"] != true {
		t.Fatalf("%d %v", code, o)
	}
	token := o.number(t, "token")
	if _, o := acquire("repeat/counted", id(1), wishes); o["granted"] != true || o.number(t, "token") != token {
		t.Errorf("again: %v", o)
	}
	for what, other := range map[string]object{
		"permits":       {"mode": "counted", "limit": 3, "permits": 1, "lock_delay_ms": 1000},
		"limit":         {"mode": "counted", "limit": 4, "permits": 2, "lock_delay_ms": 1000},
		"lock_delay_ms": {"mode": "counted", "limit": 3, "permits": 2},
		"wait_ms":       {"mode": "counted", "limit": 3, "permits": 2, "lock_delay_ms": 1000, "wait_ms": 5},
		"mode":          {"lock_delay_ms": 1000},
	} {
		code, o := acquire("repeat/counted", id(1), other)
		if e, field, message := rejection(o); code != http.StatusBadRequest || e != "INVALID_ARGUMENT" || field != "request_id" || !strings.Contains(message, what) {
			t.Errorf("another %s: %d %v", what, code, o)
		}
	}
	for what, end := range map[string]func(name string, n int, token uint64) (int, object){
		"released": func(name string, n int, token uint64) (int, object) {
			return call(t, dev.http, "Release", object{"session_id": s, "name": name, "token": token, "request_id": id(n)})
		},
		"cancelled": func(name string, n int, _ uint64) (int, object) {
			return call(t, dev.http, "Cancel", object{"session_id": s, "name": name, "request_id": id(n)})
		},
		"forced": func(name string, _ int, _ uint64) (int, object) {
			return call(t, dev.http, "ForceRelease", object{"name": name, "reason": "a test"})
		},
	} {
		n := 10 + len(what)
		name := "repeat/" + what
		_, o := acquire(name, id(n), nil)
		if code, o := end(name, n, o.number(t, "token")); code != http.StatusOK {
			t.Errorf("%s: %d %v", what, code, o)
		}
		if code, o := acquire(name, id(n), nil); code == http.StatusOK {
			t.Errorf("a request id whose hold was %s is granted again: %v", what, o)
		}
		if o := describe(t, dev.http, name); o.text(t, "holder") != "" {
			t.Errorf("%s is held after it was %s: %v", name, what, o)
		}
	}
	// A cancel that comes first.
	if code, o := call(t, dev.http, "Cancel", object{"session_id": s, "name": "repeat/first", "request_id": id(30)}); code != http.StatusOK {
		t.Errorf("Cancel: %d %v", code, o)
	}
	if code, o := acquire("repeat/first", id(30), nil); code != http.StatusConflict {
		t.Errorf("an acquire after its cancel: %d %v", code, o)
	}
}

// TestStrangersRelease: with a session, only that session's hold is freed.
func TestStrangersRelease(t *testing.T) {
	dev := shared.use(t)
	holder, stranger := dev.session(t, "owner"), dev.session(t, "stranger")
	token := grantHTTP(t, dev.http, object{"session_id": holder, "name": "stranger/lock"})
	for range 2 { // also once it is known in the lock's shard
		code, o := call(t, dev.http, "Release", object{"session_id": stranger, "name": "stranger/lock", "token": token})
		if e, field, _ := rejection(o); code != http.StatusBadRequest || e != "FAILED_PRECONDITION" || field != "session_id" {
			t.Errorf("a stranger's release: %d %v", code, o)
		}
	}
	if o := describe(t, dev.http, "stranger/lock"); o.text(t, "holder") != "owner" {
		t.Fatalf("a stranger freed the lock: %v", o)
	}
	for range 2 {
		if code, o := call(t, dev.http, "Release", object{"session_id": holder, "name": "stranger/lock", "token": token}); code != http.StatusOK {
			t.Errorf("the owner's release: %d %v", code, o)
		}
	}
	// Whose session is not known frees by the token alone.
	token = grantHTTP(t, dev.http, object{"session_id": holder, "name": "stranger/lock"})
	if code, o := call(t, dev.http, "Release", object{"name": "stranger/lock", "token": token}); code != http.StatusOK {
		t.Errorf("a release without a session: %d %v", code, o)
	}
}

// TestForceReleaseIsTold: the holder learns by whom and why, and is renewed all
// the same. No lock-delay follows.
func TestForceReleaseIsTold(t *testing.T) {
	dev := shared.use(t)
	s := dev.session(t, "forced")
	token := grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/lock", "lock_delay_ms": 60000})
	kept := grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/kept"})
	code, o := call(t, dev.http, "ForceRelease", object{"name": "forced/lock", "reason": "stuck for hours"})
	released, _ := o["released"].([]any)
	if code != http.StatusOK || o.number(t, "holds_released") != 1 || len(released) != 1 || released[0].(map[string]any)["holder"] != "forced" {
		t.Fatalf("ForceRelease: %d %v", code, o)
	}
	_, o = call(t, dev.http, "KeepAlive", object{"session_id": s})
	lost, _ := o["lost"].([]any)
	if o["renewed"] != false || o.number(t, "lease_for_ms") == 0 || len(lost) != 1 {
		t.Fatalf("KeepAlive: %v", o)
	}
	l := object(lost[0].(map[string]any))
	if l.text(t, "name") != "forced/lock" || l.number(t, "token") != token || l["reason"] != "forced" || l["why"] != "stuck for hours" || l["by"] == "" {
		t.Errorf("lost: %v", l)
	}
	if o := describe(t, dev.http, "forced/lock"); o.number(t, "delayed_ms") != 0 {
		t.Errorf("a lock-delay after a forced release: %v", o)
	}
	grantHTTP(t, dev.http, object{"session_id": s, "name": "forced/lock"})
	if o := describe(t, dev.http, "forced/kept"); o.number(t, "token") != kept {
		t.Errorf("the other lock: %v", o)
	}
}

// TestDescribeShowsAll: limit and queue of a counted lock, and the lock-delay
// after an expiry.
func TestDescribeShowsAll(t *testing.T) {
	dev := shared.use(t)
	s, w := dev.session(t, "described"), dev.session(t, "queued")
	grantHTTP(t, dev.http, object{"session_id": s, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2})
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _, _ = tryCall(dev.http, "Acquire", object{"session_id": w, "name": "described/counted", "mode": "counted", "limit": 3, "permits": 2, "wait_ms": 2000})
	}()
	eventually(t, 5*time.Second, "the queue", func() error {
		o := describe(t, dev.http, "described/counted")
		q, _ := o["queue"].([]any)
		if len(q) != 1 || q[0].(map[string]any)["client"] != "queued" || o.number(t, "limit") != 3 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
	<-done
	short := openHTTP(t, dev.http, "delayed", time.Second)
	grantHTTP(t, dev.http, object{"session_id": short, "name": "described/delayed", "lock_delay_ms": 60000})
	eventually(t, 20*time.Second, "the lock-delay", func() error {
		o := describe(t, dev.http, "described/delayed")
		if n := o.number(t, "delayed_ms"); n == 0 || n > 60000 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})
}
