package lockcmd

import (
	"slices"
	"strings"
)

const (
	lockVariable = "MORTISE_LOCK="
	// outerLocksVariable has the locks of the runs that enclose the one of lockVariable, one name per line.
	outerLocksVariable = "MORTISE_OUTER_LOCKS="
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
