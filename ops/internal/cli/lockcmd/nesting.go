package lockcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const (
	lockVariable      = "MORTISE_LOCK="
	tokenVariable     = "MORTISE_TOKEN="
	sequencerVariable = "MORTISE_SEQUENCER="
	// tokensVariable has the holds of the innermost run, one per line.
	tokensVariable = "MORTISE_TOKENS="
	// outerLocksVariable has the locks of the runs that enclose the one of tokensVariable, one name per line.
	outerLocksVariable = "MORTISE_OUTER_LOCKS="
	// holdsVariable has the holds that last until the processes with this environment have exited, one per line.
	holdsVariable = "MORTISE_ENCLOSING_HOLDS="
)

// enclosingLocks returns the lock names of the "lock run" commands from which an environment descends. They may have
// released those locks since, or use another cluster.
func enclosingLocks(environ []string) (names []string) {
	for _, entry := range environ {
		for _, variable := range []string{outerLocksVariable, lockVariable} {
			if value, ok := strings.CutPrefix(entry, variable); ok {
				names = append(names, strings.Split(value, "\n")...)
			}
		}
		if value, ok := strings.CutPrefix(entry, tokensVariable); ok {
			for line := range strings.SplitSeq(value, "\n") {
				_, name, _ := strings.Cut(line, " ")
				names = append(names, name)
			}
		}
	}
	return names
}

// enclosingHolds returns the lines of holdsVariable.
func enclosingHolds(environ []string) []string {
	for _, entry := range environ {
		if value, ok := strings.CutPrefix(entry, holdsVariable); ok {
			return strings.Split(value, "\n")
		}
	}
	return nil
}

// hold identifies a grant.
type hold struct {
	name  string
	token mortise.Token
}

func (h hold) line() string { return fmt.Sprintf("%d %s", h.token, h.name) }

func holdLines(holds []hold) (lines []string) {
	for _, h := range holds {
		lines = append(lines, h.line())
	}
	return lines
}

// withEnclosingHolds returns a copy of environ with more holds in holdsVariable.
func withEnclosingHolds(environ []string, added []hold) []string {
	holds := append(enclosingHolds(environ), holdLines(added)...)
	isOld := func(entry string) bool { return strings.HasPrefix(entry, holdsVariable) }
	return append(slices.DeleteFunc(slices.Clone(environ), isOld), holdsVariable+strings.Join(holds, "\n"))
}

// waitsForItself reports whether a holder of the requested lock is an enclosing run whose hold alone blocks the
// request. Gateways do not reveal the token of a fast lock, so it is false in that tier.
func (a app) waitsForItself(ctx context.Context, r lockRequest, q mortise.Queued) bool {
	switch holder := q.Holder; {
	case !slices.Contains(enclosingHolds(a.Environ), hold{q.Name, holder.Token}.line()):
		return false
	case holder.Mode == mortise.Counted:
		// A setting may override the limit of the request. A caller that cannot read the limit keeps waiting.
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		lock, _ := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: q.Name})
		return lock.GetLimit() > 0 && holder.Permits+r.permits.Take > int(lock.Limit)
	default:
		return holder.Mode != mortise.Shared || !r.shared
	}
}

// commandEnvironment returns a copy of environ for a command that runs under the holds. With several holds, the
// variables that describe one hold are unset, because a token fences only its own name.
func commandEnvironment(environ []string, sequencer string, holds ...hold) []string {
	replaced := []string{
		lockVariable, tokenVariable, sequencerVariable, tokensVariable, outerLocksVariable, deadlineVariable,
	}
	env := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		return slices.ContainsFunc(replaced, func(variable string) bool { return strings.HasPrefix(entry, variable) })
	})
	if outer := enclosingLocks(environ); len(outer) > 0 {
		slices.Sort(outer)
		env = append(env, outerLocksVariable+strings.Join(slices.Compact(outer), "\n"))
	}
	if len(holds) == 1 {
		env = append(env, lockVariable+holds[0].name, fmt.Sprintf("%s%d", tokenVariable, holds[0].token),
			sequencerVariable+sequencer)
	}
	return append(env, tokensVariable+strings.Join(holdLines(holds), "\n"))
}
