//go:build system

package stores

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// An order says how the two holders continue after their pauses.
type order string

const (
	aFirst    order = "A first"
	alternate order = "alternately"
	together  order = "at the same time"
)

// A life has the updates that the two holders make to a record.
type life struct {
	exists bool // the record exists at the start, without a fence
	a, b   []string
}

// A schedule is one history of a record.
type schedule struct {
	life
	pauseA, pauseB int // the steps that each holder takes before its pause
	order          order
	// fault hits the request that A sends after faultAt steps. A delayed request arrives right before A's pause.
	fault   string
	faultAt int
}

// A history is what the holders observed in a schedule.
type history struct {
	schedule
	key         string
	first, last string // the record, read without the program
	beforePause reply  // of A
	endA, endB  reply
}

// A bench runs schedules with one program. The process C takes the locks of the paused holders, and reads the records.
type bench struct {
	t       *testing.T
	a, b, c *holder
	keys    int
}

func newBench(t *testing.T, s store) *bench {
	return &bench{t: t, a: startHolder(t, s, "A"), b: startHolder(t, s, "B"), c: startHolder(t, s, "C")}
}

func (b *bench) newKey() string {
	b.keys++
	return fmt.Sprintf("%s/%d", b.t.Name(), b.keys)
}

// requests returns the number of requests with which an undisturbed holder makes these changes.
func (b *bench) requests(changes []string) int {
	key := b.newKey()
	b.a.lock(key, changes)
	n := b.a.advance(key, toEnd).Steps - 1
	if n < 2*len(changes) {
		b.t.Fatalf("the holder intercepted only %d requests for %v", n, changes)
	}
	return n
}

// pauses returns a schedule for every pause point of A with every pause point of B.
func (b *bench) pauses(l life, o order) (all []schedule) {
	requestsA, requestsB := b.requests(l.a), b.requests(l.b)
	for i := range requestsA + 1 {
		for j := range requestsB + 1 {
			all = append(all, schedule{life: l, pauseA: i, pauseB: j, order: o})
		}
	}
	return all
}

// faults returns two schedules for each request of A. A pauses before it repeats the request, or after all its updates.
func (b *bench) faults(l life, fault string) (all []schedule) {
	for i := range b.requests(l.a) {
		for _, pause := range []int{i + 1, toEnd} {
			all = append(all, schedule{life: l, pauseA: pause, pauseB: 1, order: alternate, fault: fault, faultAt: i})
		}
	}
	return all
}

// run runs all schedules at once, so that they share the two pauses.
func (b *bench) run(schedules []schedule) (all []*history) {
	for _, s := range schedules {
		all = append(all, b.startA(s))
	}
	b.a.Signal(syscall.SIGSTOP)
	for _, h := range all {
		b.startB(h)
	}
	b.b.Signal(syscall.SIGSTOP)
	for _, h := range all {
		b.c.lock(h.key, nil)
	}
	b.a.Signal(syscall.SIGCONT)
	b.b.Signal(syscall.SIGCONT)
	for _, h := range all {
		b.finish(h)
		if !h.endA.Lost || !h.endB.Lost {
			b.t.Fatalf("a holder kept its lock through the pause: %+v", *h)
		}
	}
	return all
}

// handOver is like run, but A releases its lock while its next request is pending, and no lease runs out. Tokens follow
// the clock, so only such a quick handover gives tokens that differ in nothing but their last digits.
func (b *bench) handOver(schedules []schedule) (all []*history) {
	for _, s := range schedules {
		h := b.startA(s)
		b.a.call(command{Do: "release", Key: h.key})
		b.startB(h)
		b.finish(h)
		all = append(all, h)
	}
	return all
}

// startA runs A up to its pause. The release always comes after the pause.
func (b *bench) startA(s schedule) *history {
	h := &history{schedule: s, key: b.newKey(), first: "missing"}
	if h.exists {
		b.c.call(command{Do: "create", Key: h.key})
		h.first = b.c.call(command{Do: "read", Key: h.key}).Record
	}
	b.a.lock(h.key, h.a)
	var r reply
	if h.fault != "" {
		b.a.advance(h.key, h.faultAt)
		r = b.a.inject(h.key, h.fault)
	}
	for r.Steps < h.pauseA && len(r.Updates) < len(h.a) && !slices.ContainsFunc(r.Updates, failed) {
		r = b.a.advance(h.key, 1)
	}
	if h.fault == delay {
		b.a.call(command{Do: "deliver", Key: h.key})
	}
	h.beforePause = r
	return h
}

func (b *bench) startB(h *history) {
	b.b.lock(h.key, h.b)
	h.endB = b.b.advance(h.key, h.pauseB)
}

func (b *bench) finish(h *history) {
	for !h.endA.Done || !h.endB.Done {
		switch h.order {
		case aFirst:
			h.endA, h.endB = b.a.advance(h.key, toEnd), b.b.advance(h.key, toEnd)
		case alternate:
			h.endA, h.endB = b.a.advance(h.key, 1), b.b.advance(h.key, 1)
		case together:
			step := command{Do: "advance", Key: h.key, Steps: 1}
			b.a.send(step)
			b.b.send(step)
			h.endA, h.endB = b.a.receive(), b.b.receive()
		}
	}
	h.last = b.c.call(command{Do: "read", Key: h.key}).Record
}

func failed(u update) bool { return u.Error != "" }

// isSerial reports whether the updates are serial in the order of their tokens. As the page says, an update that ended
// with an error may have had an effect, but only if one of its requests had a fault.
func (h *history) isSerial() bool {
	possible := []string{h.first}
	for _, u := range slices.Concat(h.endA.Updates, h.endB.Updates) {
		switch current := slices.Contains(possible, u.Read); {
		case !failed(u) && !current:
			return false
		case !failed(u):
			possible = []string{u.Wrote}
		case h.fault != "" && current:
			possible = append(possible, u.Wrote)
		}
	}
	return slices.Contains(possible, h.last)
}

// hasWrongError reports whether an update failed although no later holder existed, or with an undocumented error.
func (h *history) hasWrongError() bool {
	return slices.ContainsFunc(slices.Concat(h.beforePause.Updates, h.endB.Updates), failed) ||
		slices.ContainsFunc(h.endA.Updates, func(u update) bool {
			return failed(u) && !strings.HasPrefix(u.Error, "StaleTokenError(")
		})
}
