package core

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

func listRanked(cl *call, r *lockv1.ListRequest, p *lockPage) *lockv1.Failure {
	if _, known := lockv1.ListOrder_name[int32(r.Order)]; !known {
		return invalid("order", "must be unset, age or waiters")
	}
	if r.PageToken != "" || r.Session != "" {
		return invalid("order", "must be unset with page_token or session")
	}
	return startListing(cl, &rankedPage{lockPage: p, order: r.Order}, p.size)
}

// Rank sorts locks in place by age or by waiters, as shard.Order does, and returns at most the first n.
func Rank(locks []*lockv1.DescribeResponse, order lockv1.ListOrder, n int) []*lockv1.DescribeResponse {
	rank := func(l *lockv1.DescribeResponse) int64 {
		switch {
		case order == lockv1.ListOrder_LIST_ORDER_WAITERS:
			return -int64(l.Waiters)
		case len(l.Holders) == 0:
			return math.MaxInt64
		}
		return l.Holders[0].GrantedUnixMs
	}
	slices.SortFunc(locks, func(a, b *lockv1.DescribeResponse) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Name, b.Name))
	})
	return locks[:min(len(locks), n)]
}

// rankedPage is the page of a List call with an order. It selects shards and detects gaps as a lockPage does.
type rankedPage struct {
	*lockPage
	order     lockv1.ListOrder
	truncated bool
}

// quota is a whole page, because one shard may have all of the first locks.
func (p *rankedPage) quota(*route.Shard, int, bool) int { return p.size }

func (p *rankedPage) request(q *nodev1.Request, quota int) {
	p.lockPage.request(q, quota)
	q.GetList().Order = p.order
}

func (p *rankedPage) add(from shard.ID, resp *nodev1.Response) {
	list := resp.GetList()
	p.owned[from] = append(p.owned[from], placement.DecodeSelectors(list.GetOwns())...)
	p.truncated = p.truncated || list.GetMore()
	for _, d := range list.GetLocks() {
		d.Shard = uint32(from)
		p.rows[d.Name] = d
	}
	if len(p.rows) > 2*p.size {
		p.trim()
	}
}

// trim drops the rows that cannot be on the page and returns the others in order.
func (p *rankedPage) trim() []*lockv1.DescribeResponse {
	all := slices.Collect(maps.Values(p.rows))
	kept := Rank(all, p.order, p.size)
	for _, d := range all[len(kept):] {
		delete(p.rows, d.Name)
		p.truncated = true
	}
	return kept
}

func (p *rankedPage) endRound(shards []*route.Shard) roundResult {
	if !p.covered(shards) {
		return pageHasGap
	}
	return pageComplete
}

func (p *rankedPage) response(unreachable []uint32) proto.Message {
	rows := p.trim()
	return &lockv1.ListResponse{Locks: rows, Truncated: p.truncated, UnreachableShards: unreachable}
}
