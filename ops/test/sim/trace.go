package sim

import (
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
)

func (w *World) tracing() bool { return w.trace != nil }

// note adds a trace line for process p, or for the whole world if p is nil.
func (w *World) note(p *proc, text string) {
	if !w.tracing() {
		return
	}
	source := "world"
	if p != nil {
		source = p.String()
	}
	w.trace(fmt.Sprintf("%12v %-12s %s", w.now, source, text))
}

var outcomeNames = []string{"unknown", "ok", "busy", "cancelled", "rejected", "lost"}

func (w *World) traceEvent(e *history.Event) {
	if e.Kind != history.Applied {
		w.trace(eventText(e))
	}
}

// eventText formats a history event as a trace line.
func eventText(e *history.Event) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%12v ", Time(e.At))
	source := "world"
	switch {
	case e.Client >= 0:
		source = fmt.Sprintf("client%d", e.Client)
	case e.Node >= 0:
		source = fmt.Sprintf("node%d", e.Node+1)
	}
	fmt.Fprintf(&b, "%-12s %v", source, e.Kind)
	if e.Op != 0 {
		fmt.Fprintf(&b, " %v", e.Op)
	}
	if e.Call != 0 {
		fmt.Fprintf(&b, " call %d", e.Call)
	}
	if e.Kind == history.Return {
		fmt.Fprintf(&b, " %v", e.Outcome)
	}
	for _, f := range []struct{ k, v string }{{"session", e.Session}, {"name", e.Name}, {"", e.Note}} {
		if f.v != "" {
			fmt.Fprintf(&b, " %s %s", f.k, f.v)
		}
	}
	if e.Mode != 0 {
		fmt.Fprintf(&b, " %v", e.Mode)
	}
	if e.Token != 0 {
		fmt.Fprintf(&b, " token %d", e.Token)
	}
	if e.Key != 0 || e.Reservation != 0 {
		fmt.Fprintf(&b, " reservation %d key %d for %v", e.Reservation, e.Key, Time(e.MinHold))
	}
	switch {
	case e.Op == history.SetLimit:
		fmt.Fprintf(&b, " limit %d remove %t", e.Limit, e.Remove)
	case e.WaitFor > 0:
		fmt.Fprintf(&b, " wait %v", Time(e.WaitFor))
	case e.Kind == history.Write:
		fmt.Fprintf(&b, " accepted %v", e.Accepted)
	case e.Op == history.Describe && e.Kind == history.Return:
		fmt.Fprintf(&b, " holders %v waiters %d", e.Holders, e.Waiters)
	}
	return b.String()
}

// trace adds a step's logs, responses and pushes to the trace. It omits Raft messages and renewal acks.
func (l *loop) trace(out *worker.Output) {
	w, source := l.n.w, l.n.p.String()
	line := func(format string, args ...any) {
		w.trace(fmt.Sprintf("%12v %-12s %s", w.now, source, fmt.Sprintf(format, args...)))
	}
	for _, g := range out.Logs {
		line("shard %d: %s %v", g.Shard, g.Message, g.Args)
	}
	for _, r := range out.Replies {
		switch {
		case r.Response != nil && w.cfg.Trace != nil:
			line("stream %d: %v", r.Stream, r.Response)
		case r.Hint != nil:
			line("stream %d: %v", r.Stream, r.Hint)
		}
	}
	if out.Fatal != nil {
		line("fatal: %v", out.Fatal)
	}
}
