package limit

import (
	"fmt"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// tableOf returns a table in which half the limits have a wildcard, and a name that only the shortest pattern matches.
func tableOf(size int) (*Table, string) {
	limits := []*lockv1.LimitSetting{{Pattern: "export/*"}}
	for i := 1; i < size; i++ {
		limits = append(limits, &lockv1.LimitSetting{Pattern: fmt.Sprint("export/tenant-", i, []string{"", "/*"}[i%2])})
	}
	return NewTable(limits), "export/tenant-4000x/report"
}

// A leader looks up every counted acquire.
func TestLookupDoesNotAllocate(t *testing.T) {
	table, name := tableOf(8192)
	var found *lockv1.LimitSetting
	n := testing.AllocsPerRun(100, func() { found = table.Lookup(name) })
	if n > 0 || found.GetPattern() != "export/*" {
		t.Errorf("got %v with %v allocations, want export/* with none", found, n)
	}
}

func BenchmarkLookup(b *testing.B) {
	for _, size := range []int{1, 8192} {
		table, name := tableOf(size)
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			for b.Loop() {
				table.Lookup(name)
			}
		})
	}
}
