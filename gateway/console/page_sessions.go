package console

import (
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

type sessionsData struct {
	*result[*lockv1.ListSessionsResponse]
	Client string
}

type sessionData struct {
	*result[*lockv1.ListResponse]
	ID       string
	Paged    bool
	Acquires []diagnosis.Acquire
	// Truncated names the locks of which Acquires may omit holds or waits.
	Truncated []string
	// Info is nil for a tenant, who may not list sessions.
	Info *result[*lockv1.ListSessionsResponse]
}

func (v *visit) session(id string) {
	d := sessionData{ID: id, Paged: v.param("page") != ""}
	d.result = fetch[*lockv1.ListResponse](v, lockv1.LockService_List_FullMethodName,
		&lockv1.ListRequest{Session: id, PageToken: v.param("page"), PageSize: new(uint32(pageSize))})
	if v.seesCluster() {
		d.Info = fetch[*lockv1.ListSessionsResponse](v, lockv1.LockService_ListSessions_FullMethodName,
			&lockv1.ListSessionsRequest{Id: id, MaxSessions: new(uint32(1))})
	}
	v.calls.Wait()
	// Show the same ages as the other pages. A shard's own count omits its idle time before a failover.
	for _, l := range d.Value.GetLocks() {
		for _, h := range l.Holders {
			h.HeldForMs = uint64(max(time.Now().UnixMilli()-h.GrantedUnixMs, 0))
		}
	}
	d.Acquires = diagnosis.Acquires(strings.ToLower(id), d.Value.GetLocks())
	d.Truncated = diagnosis.TruncatedLocks(strings.ToLower(id), d.Value.GetLocks())
	v.render(page{Template: "session", Section: "sessions", Title: "Session", Data: d})
}

func (v *visit) sessions() {
	if id := v.param("id"); id != "" {
		v.session(id)
		return
	}
	d := sessionsData{Client: v.param("client")}
	d.result = fetch[*lockv1.ListSessionsResponse](v, lockv1.LockService_ListSessions_FullMethodName,
		&lockv1.ListSessionsRequest{ClientPrefix: d.Client, MaxSessions: new(uint32(pageSize))})
	v.render(page{Template: "sessions", Section: "sessions", Title: "Sessions", Data: d})
}

type lossesData struct {
	*result[*placementv1.ListLossesResponse]
	Prefix string
	Rows   []*placementv1.Loss
	Pager  pager
}

func (v *visit) losses() {
	d := lossesData{Prefix: v.param("prefix")}
	d.result = v.fetchLosses(d.Prefix)
	v.calls.Wait()
	d.Rows, d.Pager = paginate(v, d.Value.GetLosses())
	v.render(page{Template: "losses", Section: "losses", Title: "Losses", Data: d})
}

func (v *visit) fetchLosses(prefix string) *result[*placementv1.ListLossesResponse] {
	return fetch[*placementv1.ListLossesResponse](v, placementv1.PlacementService_ListLosses_FullMethodName,
		&placementv1.ListLossesRequest{Prefix: prefix})
}
