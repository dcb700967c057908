package core

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// listingCost counts the work of all pages of a listing.
type listingCost struct{ pages, rounds, rows int }

// countListing lists the given number of locks, in shards whose hash ranges are proportional to weights.
func countListing(t *testing.T, weights []uint64, locks int) (cost listingCost) {
	t.Helper()
	var total, first uint64
	for _, weight := range weights {
		total += weight
	}
	shards, names := make([]*route.Shard, len(weights)), make([][]string, len(weights))
	for i, weight := range weights {
		owned := shard.Selector{HashFirst: first, HashLast: first + math.MaxUint64/total*weight - 1}
		shards[i], first = &route.Shard{ID: shard.ID(i + 1), Owns: []shard.Selector{owned}}, owned.HashLast+1
		for k := range locks {
			if name := fmt.Sprintf("n%07d", k); owned.Contains(name) {
				names[i] = append(names[i], name)
			}
		}
	}
	listed := 0
	for more, after := true, ""; more; more = after != "" {
		p := newLockPage("", after, MaxPageSize)
		for result := pageShort; result != pageComplete; result = p.endRound(shards) {
			for i, s := range shards {
				start, _ := slices.BinarySearch(names[i], p.after+"\x00")
				end := min(start+p.quota(s, len(shards), false), len(names[i]))
				list := &nodev1.ListResult{More: end < len(names[i]), Owns: placement.EncodeSelectors(s.Owns)}
				for _, name := range names[i][start:end] {
					list.Locks = append(list.Locks, &lockv1.DescribeResponse{Name: name})
				}
				p.add(s.ID, &nodev1.Response{Result: &nodev1.Response_List{List: list}})
				cost.rows += end - start
			}
			cost.rounds++
		}
		listed += len(p.trim())
		after, cost.pages = p.end, cost.pages+1
	}
	if listed != locks {
		t.Fatalf("listed %d of %d locks", listed, locks)
	}
	return cost
}

// TestListingFetchesFewSurplusRows counts the rows that shards return, which determine the memory that a listing
// allocates. The last page has no surplus, so a large surplus in the other pages makes the cost outgrow the size.
func TestListingFetchesFewSurplusRows(t *testing.T) {
	for _, c := range []struct {
		weights     []uint64
		rowsPerLock float64
	}{
		{[]uint64{1}, 1},
		{[]uint64{1, 1, 1}, 1.25},
		{[]uint64{2, 2, 1, 1}, 1.3},
		{slices.Repeat([]uint64{1}, 12), 1.5},
	} {
		for _, locks := range []int{2000, 2300, 5000} {
			small, large := countListing(t, c.weights, locks), countListing(t, c.weights, 10*locks)
			if large.rows > 12*small.rows || float64(large.rows) > c.rowsPerLock*float64(10*locks) {
				t.Errorf("shards %v: fetched %d rows for %d locks, and %d for ten times as many",
					c.weights, small.rows, locks, large.rows)
			}
			if large.rounds > large.pages {
				t.Errorf("shards %v: %d pages took %d rounds", c.weights, large.pages, large.rounds)
			}
		}
	}
}
