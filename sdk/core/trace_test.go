package core

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

const (
	traceOrigin    = time.Hour
	traceTolerance = 5 * time.Millisecond
)

// TestTraces replays the traces that all SDKs share. Their README defines the format.
func TestTraces(t *testing.T) {
	paths, _ := filepath.Glob("../testdata/traces/*.trace")
	if len(paths) == 0 {
		t.Fatal("found no traces")
	}
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			p := &replay{
				T: t, now: traceOrigin, gateways: map[StreamID]int{}, deadlines: map[*Lease]Time{},
				labelled: map[string]tracedRequest{}, locks: map[string]*lock{},
			}
			for _, p.line = range strings.Split(string(text), "\n") {
				if p.line != "" && p.line[0] != '#' {
					p.run(strings.Fields(p.line))
				}
			}
		})
	}
}

// A replay runs one trace.
type replay struct {
	*testing.T
	s         *Session
	line      string
	now, wake Time
	lastToken uint64
	gateways  map[StreamID]int
	deadlines map[*Lease]Time
	locks     map[string]*lock
	unmatched []tracedRequest
	labelled  map[string]tracedRequest
}

type tracedRequest struct {
	Send
	at      Time
	summary string
}

func (r tracedRequest) String() string { return fmt.Sprint(r.summary, " at ", r.at-traceOrigin) }

func summarize(gateway, method, name string, tags, holds []string) string {
	slices.Sort(tags)
	slices.Sort(holds)
	return fmt.Sprintf("gateway=%s method=%s name=%s tags=%s holds=%s", gateway, method, name, tags, holds)
}

func splitList(s string) []string { return strings.Fields(strings.ReplaceAll(s, ",", " ")) }

func (p *replay) number(s string) int {
	n, err := strconv.Atoi(cmp.Or(s, "0"))
	if err != nil {
		p.Fatalf("%s: %v", p.line, err)
	}
	return n
}

func (p *replay) millis(s string) time.Duration { return time.Duration(p.number(s)) * time.Millisecond }

func (p *replay) run(fields []string) {
	at, verb, subject, args := traceOrigin+p.millis(fields[0]), fields[1], fields[2], map[string]string{}
	for _, field := range fields[3:] {
		key, value, _ := strings.Cut(field, "=")
		args[key] = value
	}
	if verb == "expect" {
		p.labelled[subject] = p.expect(at, args)
		p.checkFields(p.labelled[subject].Call, args)
		return
	}
	for p.now < at {
		p.advance(at)
	}
	if len(p.unmatched) > 0 {
		p.Fatalf("%s: unexpected requests: %v", p.line, p.unmatched)
	}
	p.apply(verb, subject, args)
}

func (p *replay) apply(verb, subject string, args map[string]string) {
	switch r := p.labelled[subject]; verb {
	case "start":
		cfg := Config{
			TTL: p.millis(args["ttl"]), DriftPPM: driftPPM, Endpoints: p.number(args["addresses"]),
			RetryBase: 25 * time.Millisecond, RetryMax: 2 * time.Second, Rand: rand.NewPCG(1, 1).Uint64,
			Fresh: rand.NewPCG(2, 2).Uint64,
		}
		cfg.RenewPhase = uint64(cfg.renewInterval() - p.now%cfg.renewInterval())
		p.s = New(cfg, p.now)
	case "acquire":
		l := &lock{name: subject}
		req := Request{Owner: l, Name: subject, Wait: true, Warn: true, MaxSuspend: p.millis(args["max_suspend"])}
		p.locks[subject] = l
		p.step(func(out *Output) { l.Acquire = p.s.Acquire(p.now, req, out) })
	case "try":
		l := &lock{name: subject}
		p.locks[subject] = l
		p.step(func(out *Output) { l.Acquire = p.s.Acquire(p.now, Request{Owner: l, Name: subject}, out) })
	case "cancel":
		p.step(func(out *Output) { p.s.Cancel(p.now, p.locks[subject].Acquire, out) })
	case "release":
		p.step(func(out *Output) { p.s.Release(p.now, p.locks[subject].Acquire, out) })
	case "check":
		if got := p.state(p.locks[subject]); got != args["state"] {
			p.Fatalf("%s: the lock is %s", p.line, got)
		}
	case "reply":
		p.respond(r, p.reply(r.Call, args), p.number(args["window"]))
	case "hint":
		frame := &lockv1.StreamResponse{Renew: []string{r.Call.GetAcquire().GetSessionId()}}
		p.step(func(out *Output) { p.s.Frame(p.now, r.Stream, frame, out) })
	case "fail":
		code := map[string]codes.Code{"429": codes.ResourceExhausted, "503": codes.Unavailable}[args["status"]]
		f := rejection(code, args["reason"], p.millis(args["retry_after"]))
		f.Detail.Shard = uint32(p.number(args["shard"]))
		p.respond(r, &lockv1.Reply{Result: &lockv1.Reply_Failure{Failure: f}}, 0)
	case "break":
		p.step(func(out *Output) { p.s.Broken(p.now, r.Stream, refused, out) })
	case "end":
	default:
		p.Fatalf("%s: unknown verb", p.line)
	}
}

func (p *replay) expect(at Time, args map[string]string) tracedRequest {
	want := summarize(args["gateway"], args["method"], args["name"], splitList(args["tags"]), splitList(args["holds"]))
	limit := at + cmp.Or(p.millis(args["within"]), traceTolerance)
	for {
		for i, r := range p.unmatched {
			if r.summary == want && r.at >= at-traceTolerance && r.at <= limit {
				p.unmatched = slices.Delete(p.unmatched, i, i+1)
				return r
			}
		}
		if p.now >= limit {
			p.Fatalf("%s: the client has sent %v", p.line, p.unmatched)
		}
		p.advance(limit)
	}
}

// checkFields compares the fields of a request that a line gives.
func (p *replay) checkFields(c *lockv1.Call, args map[string]string) {
	a := c.GetAcquire()
	for field, got := range map[string]any{
		"fail_fast": c.FailFast, "first_attempt": a.GetFirstAttempt(), "seq": a.GetSeq(),
		"first_incomplete_seq": a.GetFirstIncompleteSeq(), "wait_ms": a.GetWaitMs(),
	} {
		if want, ok := args[field]; ok && fmt.Sprint(got) != want {
			p.Fatalf("%s: %s is %v", p.line, field, got)
		}
	}
}

// advance runs the next tick, or moves the clock to limit if that is earlier.
func (p *replay) advance(limit Time) {
	p.now = max(p.now, earlier(p.wake, limit))
	if p.wake != 0 && p.wake <= p.now {
		p.step(func(out *Output) { p.s.Tick(p.now, out) })
	}
}

func (p *replay) step(input func(*Output)) {
	var out Output
	input(&out)
	p.wake = out.Wake
	for _, r := range out.Results {
		r.Owner.(*lock).apply(r, p.now)
	}
	for _, e := range out.Extensions {
		p.deadlines[e.Lease] = e.Deadline
	}
	for _, send := range out.Sends {
		p.record(send)
	}
	for _, d := range out.Dial {
		p.gateways[d.Stream] = d.Gateway
		p.step(func(out *Output) { p.s.Connected(p.now, d.Stream, out) })
	}
}

func (p *replay) record(send Send) {
	c := send.Call
	_, method, _ := strings.Cut(fmt.Sprintf("%T", c.Request), "Call_")
	if c.GetOpen() != nil {
		method = "OpenSession"
	}
	var holds []string
	for _, h := range c.GetKeepAlive().GetHolds() {
		holds = append(holds, h.Name)
	}
	name := c.GetAcquire().GetName() + c.GetRelease().GetName() + c.GetCancel().GetName()
	tags := slices.Collect(maps.Keys(c.GetKeepAlive().GetTags()))
	summary := summarize(strconv.Itoa(p.gateways[send.Stream]), method, name, tags, holds)
	p.unmatched = append(p.unmatched, tracedRequest{send, p.now, summary})
}

func (p *replay) reply(c *lockv1.Call, args map[string]string) *lockv1.Reply {
	lease := toMillis(cmp.Or(p.millis(args["lease"]), p.s.TTL()))
	switch {
	case c.GetOpen() != nil:
		r := &lockv1.OpenSessionResponse{SessionId: "s", TtlMs: lease}
		return &lockv1.Reply{Result: &lockv1.Reply_Open{Open: r}}
	case args["queued"] != "":
		r := &lockv1.AcquireResponse{Queued: true, Tag: args["tag"]}
		return &lockv1.Reply{More: args["more"] != "", Result: &lockv1.Reply_Acquire{Acquire: r}}
	case c.GetAcquire() != nil:
		p.lastToken++
		r := &lockv1.AcquireResponse{Granted: true, Token: p.lastToken, Tag: args["tag"], LeaseForMs: lease}
		return &lockv1.Reply{Result: &lockv1.Reply_Acquire{Acquire: r}}
	case c.GetCancel() != nil:
		return &lockv1.Reply{Result: &lockv1.Reply_Cancel{Cancel: &lockv1.CancelResponse{}}}
	case c.GetRelease() != nil:
		return &lockv1.Reply{Result: &lockv1.Reply_Release{Release: &lockv1.ReleaseResponse{}}}
	}
	r := &lockv1.KeepAliveResponse{LeaseForMs: lease, RenewedTags: splitList(args["renewed"])}
	for _, tag := range splitList(args["changed"]) {
		r.ChangedTags = append(r.ChangedTags, &lockv1.ChangedTag{Tag: tag})
	}
	for range c.GetKeepAlive().GetHolds() {
		status := &lockv1.HoldStatus{State: lockv1.HoldState_HOLD_STATE_UNKNOWN, Tag: args["held"]}
		if status.Tag != "" {
			status.State = lockv1.HoldState_HOLD_STATE_HELD
		}
		r.Holds = append(r.Holds, status)
	}
	return &lockv1.Reply{Result: &lockv1.Reply_KeepAlive{KeepAlive: r}}
}

func (p *replay) respond(r tracedRequest, reply *lockv1.Reply, window int) {
	reply.Id = r.Call.Id
	frame := &lockv1.StreamResponse{Replies: []*lockv1.Reply{reply}, Window: uint32(window)}
	p.step(func(out *Output) { p.s.Frame(p.now, r.Stream, frame, out) })
}

// state returns what the application knows about a lock.
func (p *replay) state(l *lock) string {
	warnings := l.reported(ResultSuspect)
	switch {
	case l.lostAt != 0:
		return "lost"
	case l.grantedAt == 0:
		return "pending"
	case !l.held:
		return "suspended"
	case len(warnings) > 0 && warnings[len(warnings)-1].Deadline == max(l.ownEnd, p.deadlines[l.lease]):
		return "suspect"
	}
	return "held"
}
