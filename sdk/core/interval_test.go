package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Gateways close a stream that is idle for 30 s, so a session must renew more often at any TTL.
func TestRenewIntervalIsCapped(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 10 * time.Second, time.Minute, 10 * time.Minute} {
		r := &harness{t: t, now: time.Hour, id: 1}
		r.s = New(Config{Client: "c", TTL: ttl, DriftPPM: 21_000, Endpoints: 1, RetryBase: 25 * time.Millisecond,
			RetryMax: time.Second,
			Rand:     func() uint64 { return 0 }}, r.now)
		r.s.Tick(r.now, &r.out)
		r.s.Connected(r.now, 1, &r.out)
		events := []*lockv1.SessionEvent{
			{
				Event: &lockv1.SessionEvent_Opened{
					Opened: &lockv1.OpenedEvent{SessionId: "s", TtlMs: uint64(ttl.Milliseconds())},
				},
			},
		}
		lastSent, longest, renewals := r.now, time.Duration(0), 0
		for end := r.now + 30*time.Minute; r.now < end; {
			r.out.Reset()
			r.s.Frame(r.now, 1, &lockv1.SessionResponse{Events: events}, &r.out)
			events = nil
			for _, op := range r.out.Ops {
				longest, lastSent, renewals = max(longest, r.now-lastSent), r.now, renewals+1
				if n := op.GetRenew().GetNumber(); n != 0 {
					events = append(events, &lockv1.SessionEvent{
						Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: n}},
					})
				}
			}
			if len(events) == 0 {
				r.now = max(r.out.Wake, r.now+time.Millisecond)
			}
		}
		if limit := min(ttl/3, 10*time.Second) + time.Millisecond; longest > limit || renewals < 3 {
			t.Errorf("TTL %v: got a gap of %v among %d renewals, want at most %v", ttl, longest, renewals, limit)
		}
	}
}

// When the RTT exceeds the initial ack timeout but not the TTL, the session must still converge on one
// stream.
func TestSlowLinkDoesNotFlap(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 3 * time.Second, 10 * time.Second} {
		for _, part := range []int{10, 30, 50, 75, 90} { // RTT as a percentage of the TTL
			slow := ttl * time.Duration(part) / 100
			r := &harness{t: t, now: time.Hour}
			r.s = New(Config{Client: "c", TTL: ttl, DriftPPM: 21_000, Endpoints: 2, RetryBase: 25 * time.Millisecond,
				RetryMax: time.Second,
				Rand:     func() uint64 { return 0 }}, r.now)
			var lastDial Time
			dials := 0
			var pending []func()
			var dueAt []Time
			after := func(d time.Duration, f func()) { pending, dueAt = append(pending, f), append(dueAt, r.now+d) }
			var execute func()
			frame := func(id StreamID, e *lockv1.SessionEvent) {
				after(slow, func() {
					r.s.Frame(r.now, id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
					execute()
				})
			}
			execute = func() {
				dial, ops, id := r.out.Dial, r.out.Ops, r.out.Stream
				r.out = Output{Wake: r.out.Wake}
				for _, d := range dial {
					dials, lastDial = dials+1, r.now
					after(time.Millisecond, func() { r.s.Connected(r.now, d.Stream, &r.out); execute() })
				}
				for _, op := range ops {
					switch o := op.Op.(type) {
					case *lockv1.SessionOp_Open:
						frame(id, &lockv1.SessionEvent{
							Event: &lockv1.SessionEvent_Opened{
								Opened: &lockv1.OpenedEvent{SessionId: "s", TtlMs: uint64(ttl.Milliseconds())},
							},
						})
					case *lockv1.SessionOp_Resume:
						frame(id, &lockv1.SessionEvent{
							Event: &lockv1.SessionEvent_Resumed{
								Resumed: &lockv1.ResumedEvent{TtlMs: uint64(ttl.Milliseconds())},
							},
						})
					case *lockv1.SessionOp_Renew:
						frame(id, &lockv1.SessionEvent{
							Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: o.Renew.Number}},
						})
					}
				}
			}
			start := r.now
			r.s.Tick(r.now, &r.out)
			execute()
			for r.now < start+20*ttl {
				next, which := r.out.Wake, -1
				for i, at := range dueAt {
					if next == 0 || at < next {
						next, which = at, i
					}
				}
				r.now = max(next, r.now)
				if which < 0 {
					r.s.Tick(r.now, &r.out)
					execute()
					continue
				}
				f := pending[which]
				pending, dueAt = append(pending[:which:which], pending[which+1:]...), append(dueAt[:which:which],
					dueAt[which+1:]...)
				f()
			}
			sent, acked := r.s.Renewed()
			if settled := lastDial - start; settled > 10*ttl || !acked || r.now-sent > ttl/3+slow+time.Millisecond {
				t.Errorf("TTL %v, RTT %v: the last of %d streams was dialled after %v; renewed %v ago",
					ttl, slow, dials, settled, r.now-sent)
			}
		}
	}
}
