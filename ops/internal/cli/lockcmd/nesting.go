package lockcmd

import (
	"fmt"
	"slices"
	"strings"

	mortise "github.com/mortise-lock/mortise/sdk"
)

const (
	lockVariable = "MORTISE_LOCK="
	// outerLocksVariable has the locks of the runs that enclose the one of lockVariable, one name per line.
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

func holdLine(name string, token mortise.Token) string { return fmt.Sprintf("%d %s", token, name) }

// withEnclosingHold returns a copy of environ with one more hold in holdsVariable.
func withEnclosingHold(environ []string, name string, token mortise.Token) []string {
	holds := append(enclosingHolds(environ), holdLine(name, token))
	isOld := func(entry string) bool { return strings.HasPrefix(entry, holdsVariable) }
	return append(slices.DeleteFunc(slices.Clone(environ), isOld), holdsVariable+strings.Join(holds, "\n"))
}

// waitsForItself reports whether a holder of the requested lock is an enclosing run whose hold alone blocks the
// request. Gateways do not reveal the token of a fast lock, so it is false in that tier.
func waitsForItself(environ []string, r lockRequest, holder mortise.Holder) bool {
	switch {
	case !slices.Contains(enclosingHolds(environ), holdLine(r.name, holder.Token)):
		return false
	case holder.Mode == mortise.Counted:
		return holder.Permits+r.permits.Take > r.permits.Of
	default:
		return holder.Mode != mortise.Shared || !r.shared
	}
}

// commandEnvironment returns a copy of environ for a command that runs under the named lock.
func commandEnvironment(environ []string, name string) []string {
	env := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		return strings.HasPrefix(entry, lockVariable) || strings.HasPrefix(entry, outerLocksVariable) ||
			strings.HasPrefix(entry, deadlineVariable)
	})
	if outer := enclosingLocks(environ); len(outer) > 0 {
		slices.Sort(outer)
		env = append(env, outerLocksVariable+strings.Join(slices.Compact(outer), "\n"))
	}
	return append(env, lockVariable+name)
}
