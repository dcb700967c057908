package checker

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
)

func when(t history.Time) time.Duration { return time.Duration(t) }

// at formats the time of event i.
func (x *index) at(i int) string {
	if i < 0 || i >= len(x.ev) {
		return "the end"
	}
	return when(x.ev[i].At).String()
}

func owner(client int, session string) string {
	switch {
	case client < 0 && session == "":
		return "an unknown client"
	case client < 0:
		return "session " + session
	case session == "":
		return fmt.Sprintf("client %d", client)
	}
	return fmt.Sprintf("client %d (session %s)", client, session)
}

func (a *acquire) actor() string {
	return fmt.Sprintf("client %d (session %s, call %d)", a.client, a.session, a.call)
}

func (b *belief) actor() string { return owner(b.client, b.session) }

func formatMode(m history.Mode, permits, limit uint32) string {
	if m == history.Counted {
		return fmt.Sprintf("with %d of %d permits", permits, limit)
	}
	return m.String()
}

func holders(hs []history.Holder) string {
	if len(hs) == 0 {
		return "no holder"
	}
	var b strings.Builder
	for i, h := range hs {
		if i > 0 {
			b.WriteString(", ")
		}
		if i == 8 {
			fmt.Fprintf(&b, "%d more", len(hs)-i)
			break
		}
		fmt.Fprintf(&b, "%s with token %d", cmp.Or(h.Session, h.Client), h.Token)
	}
	return b.String()
}

// explain formats event i as evidence in a violation message.
func (x *index) explain(i int) string {
	if i < 0 || i >= len(x.ev) {
		return "the history ends"
	}
	e := &x.ev[i]
	actor := owner(e.Client, e.Session)
	at := when(e.At)
	switch {
	case e.Kind == history.Invoke && e.Op == history.Acquire:
		return fmt.Sprintf("at %v %s invoked an acquire, call %d", at, actor, e.Call)
	case e.Kind == history.Invoke && e.Op == history.Describe:
		return fmt.Sprintf("at %v %s invoked a describe, call %d", at, actor, e.Call)
	case e.Kind == history.Return && e.Op == history.Acquire:
		return fmt.Sprintf("at %v %s was granted token %d, %s", at, actor, e.Token, x.modeOf(e))
	case e.Kind == history.Return && e.Op == history.Release:
		return fmt.Sprintf("at %v %s completed the release of token %d", at, actor, e.Token)
	case e.Kind == history.Return && e.Op == history.Cancel:
		return fmt.Sprintf("at %v %s completed the cancellation of its acquire", at, actor)
	case e.Kind == history.Return && e.Op == history.ForceRelease:
		return fmt.Sprintf("at %v an admin completed the forced release of %s", at, holders(e.Holders))
	case e.Kind == history.Return && e.Op == history.Describe:
		return fmt.Sprintf("a describe from %s to %v returned %s", x.at(x.calls[e.Call]), at, holders(e.Holders))
	case e.Kind == history.BeliefEnds || e.Kind == history.ClientDied:
		return fmt.Sprintf("until %v %s acted as holder", at, actor)
	}
	return fmt.Sprintf("at %v: %v of %s", at, e.Kind, actor)
}

func (x *index) modeOf(e *history.Event) string {
	if a := x.acquires[e.Call]; a != nil {
		return formatMode(a.mode, a.permits, a.limit)
	}
	return formatMode(e.Mode, e.Permits, e.Limit)
}
