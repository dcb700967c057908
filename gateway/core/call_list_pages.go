package core

import (
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

func listLocks(cl *call, r *lockv1.ListRequest) *lockv1.Failure {
	if f := checkNotHandle("prefix", r.Prefix); f != nil {
		return f
	}
	if r.Prefix != "" && checkName(r.Prefix) != nil {
		return invalid("prefix", "must be empty or at most 512 bytes of UTF-8 without control characters")
	}
	size, f := checkPageSize("page_size", r.PageSize, DefaultPageSize, MaxPageSize)
	if f != nil {
		return f
	}
	after, f := checkPageToken(r.PageToken)
	if f != nil {
		return f
	}
	p := newLockPage(r.Prefix, after, size)
	p.withWaiters, p.reservedBy = r.WithWaiters, shard.OwnerOf(r.ReservedBy)
	if r.Order != lockv1.ListOrder_LIST_ORDER_UNSPECIFIED {
		return listRanked(cl, r, p)
	}
	if r.Session != "" {
		id, f := checkSessionHex(r.Session)
		if f != nil {
			return invalid("session", "must be empty or 32 hexadecimal digits, as returned by ListSessions")
		}
		p.session = id[:]
	}
	return startListing(cl, p, size)
}

func listSessions(cl *call, r *lockv1.ListSessionsRequest) *lockv1.Failure {
	size, f := checkPageSize("max_sessions", r.MaxSessions, DefaultSessions, MaxSessions)
	if f != nil {
		return f
	}
	if len(r.ClientPrefix) > lockv1.MaxClientBytes || !utf8.ValidString(r.ClientPrefix) {
		return invalid("client_prefix", fmt.Sprintf("must be at most %d bytes of UTF-8", lockv1.MaxClientBytes))
	}
	p := &sessionPage{prefix: r.ClientPrefix, size: size, rows: map[string]*lockv1.SessionInfo{}}
	if r.Id != "" {
		id, f := checkSessionHex(r.Id)
		if f != nil {
			return f
		}
		p.session = id[:]
	}
	return startListing(cl, p, size)
}

func checkPageSize(field string, size *uint32, unset, limit uint32) (int, *lockv1.Failure) {
	if size == nil {
		return int(unset), nil
	}
	if *size < 1 || *size > limit {
		return 0, invalid(field, fmt.Sprintf("must be 1 to %d (is %d); omit it for the default of %d",
			limit, *size, unset))
	}
	return int(*size), nil
}

// lockPage is the page of a List call.
type lockPage struct {
	names shard.Selector
	after string
	size  int
	rows  map[string]*lockv1.DescribeResponse
	// end is the last name that the page may include, or empty if no name was left out. A truncated response
	// lowers end to the response's last name, because that shard's later names are unknown.
	end string
	// owned has the selectors that each shard reported owning in its responses since p.after last changed.
	owned map[shard.ID][]shard.Selector
	// short is set when a round ends with pageShort. The next response clears it and resets p.end.
	short bool
	// refills counts the rounds that ended with pageShort. Each quadruples the rows requested per shard.
	refills     int
	withWaiters bool
	session     []byte
	reservedBy  shard.Owner
}

func newLockPage(prefix, after string, size int) *lockPage {
	return &lockPage{names: shard.Selector{Prefix: prefix, HashLast: math.MaxUint64}, after: after, size: size,
		rows: map[string]*lockv1.DescribeResponse{}, owned: map[shard.ID][]shard.Selector{}}
}

// needs skips shards, and thus regions, that own no name with the prefix. If a stale map makes it skip an
// owner, endRound reports a gap.
func (p *lockPage) needs(s *route.Shard) bool {
	return s.MigrationSource != nil || slices.ContainsFunc(s.Owns, p.names.Overlaps)
}

// quota relies on names hashing evenly. The rows that a shard is expected to contribute, plus four standard deviations,
// almost always fill the page in one round. Surplus rows are dropped, and the next page fetches them again.
// If a shard is leaderless, the other shards may have to fill the page, and a partial page gets no second round.
func (p *lockPage) quota(s *route.Shard, shards int, leaderless bool) int {
	// The hash ranges of different prefixes overlap, so only this limit keeps the sum of the quotas near two pages.
	rows := 2*p.size/shards + 8
	if expected := float64(p.size) * p.hashShare(s); expected > 0 && !leaderless {
		rows = min(rows, int(expected+4*math.Sqrt(expected))+4)
	}
	return min(rows<<(2*p.refills), p.size)
}

// hashShare returns the largest fraction of the hashes that s owns of any prefix in the listing. It is 0 if the map
// shows no such names, as for the destination of a migration.
func (p *lockPage) hashShare(s *route.Shard) (largest float64) {
	byPrefix := map[string]float64{}
	for _, names := range s.Owns {
		if names.Overlaps(p.names) {
			byPrefix[names.Prefix] += float64(names.HashLast-names.HashFirst) / math.MaxUint64
			largest = max(largest, byPrefix[names.Prefix])
		}
	}
	return largest
}

func (p *lockPage) request(q *nodev1.Request, quota int) {
	q.Op = &nodev1.Request_List{List: &nodev1.List{
		Prefix: p.names.Prefix, After: p.after, Max: uint32(quota), WithWaiters: p.withWaiters, Session: p.session,
		ReservedBy: uint64(p.reservedBy),
	}}
}

func (p *lockPage) add(from shard.ID, resp *nodev1.Response) {
	if p.short {
		p.short, p.end = false, ""
	}
	list := resp.GetList()
	p.owned[from] = append(p.owned[from], placement.DecodeSelectors(list.GetOwns())...)
	for _, d := range list.GetLocks() {
		d.Shard = uint32(from)
		p.rows[d.Name] = d // for a name that migrated between two responses, the later one is current
	}
	if n := len(list.GetLocks()); list.GetMore() && n > 0 && (p.end == "" || list.Locks[n-1].Name < p.end) {
		p.end = list.Locks[n-1].Name
	}
	if len(p.rows) > 2*p.size {
		p.trim()
	}
}

// trim drops the rows that cannot be on the page and returns the others in order.
func (p *lockPage) trim() (rows []*lockv1.DescribeResponse) {
	for _, name := range slices.Sorted(maps.Keys(p.rows)) {
		if len(rows) == p.size {
			p.end = rows[p.size-1].Name
		}
		if p.end != "" && name > p.end {
			delete(p.rows, name)
		} else {
			rows = append(rows, p.rows[name])
		}
	}
	return rows
}

func (p *lockPage) endRound(shards []*route.Shard) roundResult {
	if !p.covered(shards) {
		return pageHasGap
	}
	if len(p.trim()) == p.size || p.end == "" {
		return pageComplete
	}
	p.after, p.short, p.refills = p.end, true, min(p.refills+1, 4) // 4<<8 exceeds MaxPageSize
	clear(p.owned)
	return pageShort
}

// covered reports whether every name with the prefix was owned by some shard when that shard responded. During a
// migration, the destination may respond before it has imported a name and the source after it has dropped it.
func (p *lockPage) covered(shards []*route.Shard) bool {
	var all []shard.Selector
	for _, s := range shards {
		all = append(all, p.owned[s.ID]...)
	}
	for _, s := range shards {
		for _, names := range s.Owns {
			if names.Overlaps(p.names) && !shard.Covers(p.owned[s.ID], names) && !shard.Covers(all, names) {
				return false
			}
		}
	}
	return true
}

func (p *lockPage) response(unreachable []uint32) proto.Message {
	resp := &lockv1.ListResponse{Locks: p.trim(), UnreachableShards: unreachable}
	resp.NextPageToken = base64.RawURLEncoding.EncodeToString([]byte(p.end))
	return resp
}

// sessionPage is the page of a ListSessions call. Its per-session counts are exact: a session that sorts into
// the merged page also sorts into the page of each of its shards, so no shard omits it.
type sessionPage struct {
	prefix    string
	session   []byte
	size      int
	rows      map[string]*lockv1.SessionInfo // by raw session ID
	truncated bool
}

func (p *sessionPage) needs(*route.Shard) bool { return true }

// quota is a whole page, because every shard may have the same sessions.
func (p *sessionPage) quota(*route.Shard, int, bool) int { return p.size }

func (p *sessionPage) request(q *nodev1.Request, quota int) {
	list := &nodev1.ListRegistrations{Max: uint32(quota), ClientPrefix: p.prefix, SessionId: p.session}
	q.Op = &nodev1.Request_ListRegistrations{ListRegistrations: list}
}

func (p *sessionPage) add(_ shard.ID, resp *nodev1.Response) {
	list := resp.GetListRegistrations()
	p.truncated = p.truncated || list.GetMore()
	for _, g := range list.GetRegistrations() {
		s := p.rows[string(g.SessionId)]
		if s == nil {
			s = &lockv1.SessionInfo{Id: hex.EncodeToString(g.SessionId), Client: g.Client, TtlMs: g.TtlMs}
			p.rows[string(g.SessionId)] = s
		}
		s.Holds += g.Holds
		s.Waits += g.Waits
		s.Shards++
	}
	if len(p.rows) > 2*p.size {
		p.trim()
	}
}

// trim drops the rows that cannot be on the page and returns the others in order.
func (p *sessionPage) trim() []*lockv1.SessionInfo {
	compare := func(a, b *lockv1.SessionInfo) int {
		return cmp.Or(strings.Compare(a.Client, b.Client), strings.Compare(a.Id, b.Id))
	}
	rows := slices.SortedFunc(maps.Values(p.rows), compare)
	if len(rows) > p.size {
		rows, p.truncated = rows[:p.size], true
		maps.DeleteFunc(p.rows, func(_ string, s *lockv1.SessionInfo) bool { return compare(s, rows[p.size-1]) > 0 })
	}
	return rows
}

func (p *sessionPage) endRound([]*route.Shard) roundResult { return pageComplete }

func (p *sessionPage) response(unreachable []uint32) proto.Message {
	rows := p.trim()
	return &lockv1.ListSessionsResponse{Sessions: rows, Truncated: p.truncated, UnreachableShards: unreachable}
}
