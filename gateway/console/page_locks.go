package console

import (
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/status"
)

type locksData struct {
	*result[*lockv1.ListResponse]
	// Sort is a key of lockOrders, or empty for the order of names.
	Prefix, Sort     string
	Contended, Paged bool
}

// HasStar reports whether the prefix looks like a pattern.
func (d locksData) HasStar() bool { return strings.Contains(d.Prefix, "*") }

// Waiters returns the number of waiters of a listed lock, without the callers of the pools that wait for it.
func (locksData) Waiters(l *lockv1.DescribeResponse) uint64 { return diagnosis.NewDemand(l, nil).Total }

var lockOrders = map[string]lockv1.ListOrder{
	"age": lockv1.ListOrder_LIST_ORDER_AGE, "waiters": lockv1.ListOrder_LIST_ORDER_WAITERS,
}

// SortedBy returns the URL of the first page of the same search in another order.
func (d locksData) SortedBy(order string) string {
	var contended string
	if d.Contended {
		contended = "on"
	}
	return link("locks", "prefix", d.Prefix, "contended", contended, "sort", order)
}

func (v *visit) locks() {
	d := locksData{Prefix: v.param("prefix"), Contended: v.param("contended") != "", Paged: v.param("page") != ""}
	order, ranked := lockOrders[v.param("sort")]
	if ranked {
		d.Sort = v.param("sort")
	}
	d.result = fetch[*lockv1.ListResponse](v, lockv1.LockService_List_FullMethodName, &lockv1.ListRequest{
		Prefix: d.Prefix, WithWaiters: d.Contended, PageToken: v.param("page"), PageSize: new(uint32(pageSize)),
		Order: order,
	})
	v.render(page{Template: "locks", Section: "locks", Title: "Locks", Data: d})
}

type lockData struct {
	*result[*lockv1.DescribeResponse]
	Name     string
	MayForce bool
	Demand   diagnosis.Demand
	// SeesAllPools is set if the viewer may read every turn. The gateway omits the pools of the other turns.
	SeesAllPools bool
	// Released is nil unless the page is the response to a forced release.
	Released *releaseOutcome
	Losses   *result[*placementv1.ListLossesResponse]
	// Why is nil unless the viewer asked for it, because it scans all lock tables.
	Why *result[waitTree]
}

type waitTree struct {
	Steps      []diagnosis.Step
	Incomplete bool
}

func (v *visit) describe(name string) *result[*lockv1.DescribeResponse] {
	return fetch[*lockv1.DescribeResponse](v, lockv1.LockService_Describe_FullMethodName,
		&lockv1.DescribeRequest{Name: name})
}

func (v *visit) lock() { v.renderLock(v.param("name"), nil) }

func (v *visit) renderLock(name string, released *releaseOutcome) {
	d := lockData{
		result: v.describe(name), Name: name, MayForce: v.identity.Allows(policy.Force, name),
		Losses: v.fetchLosses(name), SeesAllPools: v.identity.Allows(policy.Read, ""), Released: released,
	}
	v.calls.Wait()
	if r := d.Losses.Value; r != nil {
		r.Losses = slices.DeleteFunc(r.Losses, func(l *placementv1.Loss) bool {
			return l.Hold.GetName() != name && (l.Hold.GetName() != "" || !strings.HasPrefix(name, l.CommonPrefix))
		})
	}
	if d.Value != nil {
		d.Demand = collect.Demand(v.ctx, v.invoke, d.Value)
	}
	if d.Value != nil && v.param("why") != "" {
		d.Why = v.why(d.Value)
	}
	v.render(page{Template: "lock", Section: "locks", Title: name, Data: d})
}

func (v *visit) why(lock *lockv1.DescribeResponse) *result[waitTree] {
	if !v.seesCluster() {
		select {
		case v.tenantGraphs <- struct{}{}:
			defer func() { <-v.tenantGraphs }()
		case <-v.ctx.Done():
			return &result[waitTree]{Problem: v.explain(status.FromContextError(v.ctx.Err()).Err())}
		}
	}
	graph, err := collect.Waits(v.ctx, v.invoke, 0)
	if err != nil {
		return &result[waitTree]{Problem: v.explain(err)}
	}
	steps, truncated := graph.Why(lock)
	return &result[waitTree]{Value: waitTree{steps, truncated || graph.Incomplete}}
}
