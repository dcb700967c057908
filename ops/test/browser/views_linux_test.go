//go:build system

package browser

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// view is a part of a page, and the same facts according to the CLI. Both are sets of lines.
type view struct {
	page string
	// shown is a script that returns the lines of the page.
	shown string
	want  func(t *testing.T) []string
}

// cells returns a script that makes a line of each element that matches rows. A part is a selector within the element.
func cells(rows string, parts ...string) string {
	list, _ := json.Marshal(parts) // strings always have an encoding
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].map((row) =>
		%s.map((part) => row.querySelector(part)?.textContent.trim() ?? "").join(" "))`, rows, list)
}

// lines makes a line of each item, except for those for which the function returns nil.
func lines[T any](items []T, fields func(T) []any) (out []string) {
	for _, item := range items {
		if f := fields(item); f != nil {
			out = append(out, strings.TrimSuffix(fmt.Sprintln(f...), "\n"))
		}
	}
	return out
}

// cliLists has the lists of the CLI's JSON that the views need.
type cliLists struct {
	Findings   []cliRow
	Nodes      []cliRow
	Identities []cliRow
	Shards     []cliShard
	Locks      []cliLock
	Sessions   []cliSession
	Usage      []cliUsage
}

type (
	cliStatus struct {
		Name, State string
		Holds       int
	}
	cliRow   struct{ Name, State, Kind string }
	cliShard struct {
		ID            int
		State, Leader string
	}
	cliLock struct {
		Name    string
		Holders []struct {
			Client, Session string
			Token           uint64
		}
	}
	cliSession struct {
		Client, ID string
		Holds      int
	}
	cliUsage struct {
		Subject string
		Quota   struct{ Rate float64 }
	}
)

// decode ignores the exit status, which is not 0 if the command reports a problem of the cluster.
func (f *fixture) decode(t *testing.T, parsed any, args ...string) {
	t.Helper()
	out, errs, _ := cluster.CLI(t, f.cluster.ClientEnv(cluster.Admin), append(args, "-o", "json")...)
	if err := json.Unmarshal([]byte(out), parsed); err != nil {
		t.Fatalf("mortise %v: %v: %s%s", args, err, out, errs)
	}
}

func (f *fixture) ask(t *testing.T, args ...string) (lists cliLists) {
	t.Helper()
	f.decode(t, &lists, args...)
	return lists
}

func (f *fixture) status(t *testing.T) (status cliStatus) {
	t.Helper()
	f.decode(t, &status, "cluster", "status")
	return status
}

func (f *fixture) locks(t *testing.T, prefix string) []cliLock {
	t.Helper()
	return f.ask(t, "lock", "ls", prefix).Locks
}

// clusterViews returns the views that a node's failure changes.
func (f *fixture) clusterViews() []view {
	nodes := func(fields func(cliRow) []any) func(*testing.T) []string {
		return func(t *testing.T) []string { return lines(f.ask(t, "node", "ls").Nodes, fields) }
	}
	return []view{
		{"", cells("#health", "#state"), func(t *testing.T) []string {
			return []string{f.status(t).State}
		}},
		{"", cells(".finding", ".badge"), func(t *testing.T) []string {
			return lines(f.ask(t, "cluster", "diagnose").Findings, func(r cliRow) []any { return []any{r.Kind} })
		}},
		{"topology", cells("[data-node]", "h4 a", ".badge"), nodes(func(n cliRow) []any {
			return []any{n.Name, n.State}
		})},
		{"node?name=n2", cells("#node", ".badge"), nodes(func(n cliRow) []any {
			return only(n.Name == "n2", n.State)
		})},
		{"links", cells("#links tbody tr:has(td.ok)", "a"), nodes(func(n cliRow) []any {
			return only(n.State != "down", n.Name)
		})},
		{"shards", cells("#shards tbody tr", "td", ".badge", ".leader"), func(t *testing.T) []string {
			words := strings.NewReplacer("-", " ", "_", " ")
			return lines(f.ask(t, "shard", "ls").Shards, func(s cliShard) []any {
				return []any{s.ID, words.Replace(s.State), s.Leader}
			})
		}},
	}
}

func only(condition bool, fields ...any) []any {
	if !condition {
		return nil
	}
	return fields
}

// lockViews returns the views of the locks under watched/, and of their clients. first is the hold of watched/a.
func (f *fixture) lockViews(first cliLock) []view {
	session, token := first.Holders[0].Session, first.Holders[0].Token
	held := func(fields func(cliLock) []any) func(*testing.T) []string {
		return func(t *testing.T) []string {
			free := func(l cliLock) bool { return len(l.Holders) == 0 }
			return lines(slices.DeleteFunc(f.locks(t, "watched/"), free), fields)
		}
	}
	return []view{
		{"locks?prefix=watched/", cells("#locks tbody tr", "a", "td:nth-child(2)", ".code"),
			held(func(l cliLock) []any { return []any{l.Name, l.Holders[0].Client, l.Holders[0].Token} })},
		{lockPage(first.Name), cells("#holders tbody tr", "td", ".n.code"), held(func(l cliLock) []any {
			return only(l.Name == first.Name, l.Holders[0].Client, l.Holders[0].Token)
		})},
		{fmt.Sprintf("release?name=%s&token=%d", first.Name, token),
			`document.getElementById("hold").textContent.match(/watched-\d/g) ?? []`,
			held(func(l cliLock) []any { return only(l.Holders[0].Token == token, l.Holders[0].Client) })},
		{"sessions?id=" + session, cells("#session tbody tr", "a", ".code"), held(func(l cliLock) []any {
			return only(l.Holders[0].Session == session, l.Name, l.Holders[0].Token)
		})},
		{"sessions?client=watched", cells("#sessions tbody tr", "td", "a", "td:nth-child(4)"),
			func(t *testing.T) []string {
				return lines(f.ask(t, "session", "ls").Sessions, func(s cliSession) []any {
					return only(strings.HasPrefix(s.Client, "watched"), s.Client, s.ID, s.Holds)
				})
			}},
		// The CLI has no command for losses.
		{"losses?prefix=watched/", cells("#losses tbody tr", "a", ".code"), func(t *testing.T) []string {
			req := &placementv1.ListLossesRequest{Prefix: "watched/"}
			resp, err := f.cluster.Placement().ListLosses(t.Context(), req)
			check(t, err)
			return lines(resp.Losses, func(l *placementv1.Loss) []any { return []any{l.Hold.Name, l.Hold.Token} })
		}},
	}
}

// settingViews returns the views of the cluster's name, quotas and policy.
func (f *fixture) settingViews() []view {
	return []view{
		{"policy", cells("#cluster", "b"), func(t *testing.T) []string {
			return []string{f.status(t).Name}
		}},
		{"policy", cells("#policy tbody tr", "b"), func(t *testing.T) []string {
			return lines(f.ask(t, "policy", "show").Identities, func(i cliRow) []any { return []any{i.Name} })
		}},
		{"load", cells("#prefixes tbody tr:has(.gauge:not(.unlimited))", "td", ".gauge small") +
			`.map((line) => line.replace(",", ""))`, func(t *testing.T) []string {
			return lines(f.ask(t, "quota", "usage").Usage, func(u cliUsage) []any {
				return only(u.Quota.Rate > 0, u.Subject, "/", u.Quota.Rate)
			})
		}},
	}
}
