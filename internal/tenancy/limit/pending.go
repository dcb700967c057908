package limit

import (
	"fmt"
	"strings"
)

// DescribePending tells the author of a change that the given shards have not confirmed it.
func DescribePending(shards []uint32) string {
	const stored = "the change is stored, but "
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(shards), "[]"), " ", ", ")
	switch {
	case list == "0":
		return stored + "the meta shard did not respond, so a lock that has just migrated may still use the old limit"
	case len(shards) == 1:
		return stored + "shard " + list + " has not confirmed it, and may still use the old limit"
	}
	return stored + "shards " + list + " have not confirmed it, and may still use the old limit"
}
