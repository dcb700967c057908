//go:build mutants

package sim

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

var (
	mutantFlag = flag.String("mutant", "", "only mutants whose name contains this")
	withinFlag = flag.Int("within", 2000, "seeds within which each must be found")
)

// TestMutants switches known bugs on, one at a time: each must be found.
func TestMutants(t *testing.T) {
	all := map[string][]*bool{"reused replica id": {&mutantReusedReplica}}
	for _, m := range []map[string]*bool{shard.Mutants, worker.Mutants, core.Mutants, placement.Mutants, gwcore.Mutants} {
		for name, m := range m { // some need both sides
			all[name] = append(all[name], m)
		}
	}
	set := func(name string, on bool) {
		for _, m := range all[name] {
			*m = on
		}
	}
	table := ""
	defer func() { fmt.Printf("\n| known bug | seeds | promise broken |\n|---|---|---|\n%s", table) }()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !strings.Contains(name, *mutantFlag) {
			continue
		}
		set(name, true)
		began, found := time.Now(), false
		for k := range *withinFlag {
			seed := *firstFlag + uint64(k)
			if !wanted(seed) {
				continue
			}
			var r Result
			t.Run(fmt.Sprintf("%s/%d", name, seed), func(t *testing.T) { r = runSeed(t, seed, nil) })
			if len(r.Problems) > 0 {
				// The seed must be fine without the bug, or it found another one.
				var clean Result
				set(name, false)
				t.Run(fmt.Sprintf("%s/%d/clean", name, seed), func(t *testing.T) { clean = runSeed(t, seed, nil) })
				set(name, true)
				if len(clean.Problems) > 0 {
					t.Errorf("seed %d fails without any mutant: %.300v", seed, clean.Problems[0])
					continue
				}
				found = true
				text, _, _ := strings.Cut(r.Problems[0].String(), "\n")
				table += fmt.Sprintf("| %s | %d | %s |\n", name, k+1, r.Problems[0].Promise)
				fmt.Printf("mutant %q: found by seed %d, the %dth, after %v: %.160s\n", name, seed, k+1, time.Since(began).Round(time.Second), text)
				break
			}
		}
		set(name, false)
		if !found {
			table += fmt.Sprintf("| %s | not within %d | |\n", name, *withinFlag)
			t.Errorf("mutant %q: not found within %d seeds", name, *withinFlag)
		}
	}
}
