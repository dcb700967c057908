package cli

import (
	"fmt"
	"slices"
	"strings"
)

const partialListHelp = `
If only some shards respond, their rows are shown and the exit code is 0. The
other shards are named on standard error, and in unreachable_shards of -o json.
`

// warnUnreachable reports the shards missing from a listing. It returns them sorted, distinct and non-nil, for JSON.
func (a *app) warnUnreachable(shards []uint32) []uint32 {
	if len(shards) == 0 {
		return []uint32{}
	}
	slices.Sort(shards)
	shards = slices.Compact(shards)
	a.sayf("the list is incomplete; unreachable shards: %s (see mortise cluster status)",
		strings.Trim(fmt.Sprint(shards), "[]"))
	return shards
}
