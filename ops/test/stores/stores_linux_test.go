//go:build system

package stores

import (
	"slices"
	"strings"
	"testing"
)

var (
	creation     = life{a: []string{"+a"}, b: []string{"+b"}}
	oneUpdate    = life{exists: true, a: []string{"+a"}, b: []string{"+b"}}
	twoUpdates   = life{exists: true, a: []string{"+a1", "+a2"}, b: []string{"+b"}}
	createdByA   = life{a: []string{"+a1", "+a2"}, b: []string{"+b"}}
	deletionByA  = life{exists: true, a: []string{"delete", "+a"}, b: []string{"+b"}}
	deletionByB  = life{a: []string{"+a"}, b: []string{"delete"}}
	recreatedByB = life{exists: true, a: []string{"+a"}, b: []string{"delete", "old"}} // the first content returns
	readByB      = life{exists: true, a: []string{"+a"}, b: []string{""}}
)

func TestPagePrograms(t *testing.T) {
	forEachStore(t, func(t *testing.T, s store) {
		// Each store has its own wallet/7, and the three programs take turns with the lock.
		for _, want := range []string{"{'balance': 100}\n", "{'balance': 200}\n"} {
			if got := python(t, s.env, s.program); got != want {
				t.Fatalf("the program printed %q, want %q", got, want)
			}
		}

		b := newBench(t, s)
		schedules := slices.Repeat([]schedule{{life: creation, order: together}}, 30)
		for _, l := range []life{creation, twoUpdates, deletionByA, deletionByB, recreatedByB, readByB} {
			schedules = append(schedules, b.pauses(l, aFirst)...)
		}
		schedules = slices.Concat(schedules, b.pauses(creation, alternate), b.pauses(oneUpdate, alternate),
			b.faults(createdByA, lose), b.faults(createdByA, delay))
		rejected := 0
		for _, h := range b.run(schedules) {
			if !h.isSerial() {
				t.Errorf("an update was lost, or a stale write was accepted: %+v", *h)
			}
			if h.hasWrongError() {
				t.Errorf("an update failed with a wrong error: %+v", *h)
			}
			if slices.ContainsFunc(h.endA.Updates, failed) {
				rejected++
			}
		}
		t.Logf("A was rejected in %d of %d schedules", rejected, len(schedules))
	})
}

// A control is a program that breaks one rule of the page. It replaces a text in the page's program.
type control struct {
	name, old, new string
	schedules      func(b *bench) []schedule
}

// endOfFunctions precedes the use of update in each program, so that a control can redefine the function there.
const endOfFunctions = "def deposit("

func pausesOf(l life) func(b *bench) []schedule {
	return func(b *bench) []schedule { return b.pauses(l, aFirst) }
}

func delays(b *bench) []schedule { return b.faults(twoUpdates, delay) }

var controls = map[string][]control{
	"redis": {
		{"token_in_cjson", endOfFunctions, `
SCRIPT = """
local record = cjson.decode(redis.call('GET', KEYS[1]))
if (record._fence or 0) > tonumber(ARGV[1]) then return false end
record._fence, record.text = tonumber(ARGV[1]), ARGV[2] or record.text
redis.call('SET', KEYS[1], cjson.encode(record))
return record.text
"""
def update(key, token, change):
    text = db.eval(SCRIPT, 1, key, token)
    if not text or not db.eval(SCRIPT, 1, key, token, change({"text": text.decode()})["text"]):
        raise mortise.StaleTokenError(key)
` + endOfFunctions, func(*bench) []schedule {
			// A writes after B has written. The result depends on the direction in which cjson rounds the token.
			return slices.Repeat([]schedule{{life: oneUpdate, pauseA: 1, pauseB: 2, order: aFirst}}, 200)
		}},
		{"fence_deleted", "redis.call('DEL', KEYS[1])", "redis.call('DEL', KEYS[1], KEYS[2])", pausesOf(deletionByB)},
		{"no_version", " or fence[2] ~= ARGV[2]", "", delays},
	},
	"mongodb": {
		{"fence_not_raised_before_read", endOfFunctions, `
def update(key, token, change):
    new = change(db.find_one({"_id": key}, {"_id": False, "_fence": False}))
    if not db.replace_one({"_id": key, "_fence": {"$not": {"$gt": token}}}, new | {"_fence": token}).matched_count:
        raise mortise.StaleTokenError(key)
` + endOfFunctions, pausesOf(oneUpdate)},
	},
	"s3": {
		{"only_etag", `{"_fence": str(token), "_version": old.pop("_version", 0) + 1}`, "{}", pausesOf(readByB)},
	},
}

func TestControls(t *testing.T) {
	forEachStore(t, func(t *testing.T, s store) {
		for _, c := range controls[s.name] {
			t.Run(c.name, func(t *testing.T) {
				t.Parallel()
				if strings.Count(s.program, c.old) != 1 {
					t.Fatalf("the program must contain %q once", c.old)
				}
				b := newBench(t, store{s.name, strings.Replace(s.program, c.old, c.new, 1), s.env})
				all := b.run(c.schedules(b))
				total := len(all)
				faulty := slices.DeleteFunc(all, (*history).isSerial)
				if len(faulty) == 0 {
					t.Fatalf("the check accepted all %d schedules", total)
				}
				t.Logf("%d of %d schedules are not serial, such as %+v", len(faulty), total, *faulty[0])
			})
		}
	})
}
