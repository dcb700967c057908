//go:build system

package browser

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// openPages has a window for each page. No page is ever reloaded.
type openPages struct {
	*fixture
	views []view
	tabs  map[string]*tab
	// pictures has the last image of each canvas, by page and selector.
	pictures map[[2]string]string
}

// TestOpenPages leaves the pages open behind nginx while the cluster changes, and compares them with the CLI.
func TestOpenPages(t *testing.T) {
	f := start(t)
	f.base = f.startIngress(t, f.cluster.HTTP)
	f.cli(t, "cluster", "rename", "--yes", "original")
	f.signIn(t, adminToken)
	f.open(t, "plan")
	first, second := f.client(t, "watched-1"), f.client(t, "watched-2")
	lock(t, first, "watched/a")
	p := &openPages{fixture: f, tabs: map[string]*tab{}, pictures: map[[2]string]string{}}
	p.views = slices.Concat(f.clusterViews(), f.lockViews(f.locks(t, "watched/a")[0]), f.settingViews())
	for _, v := range p.views {
		if p.tabs[v.page] == nil {
			p.tabs[v.page] = f.newWindow(t)
			p.tabs[v.page].open(t, v.page)
			evaluate[bool](t, p.tabs[v.page], `window.original = true`)
		}
	}
	p.awaitState(t, "healthy") // the start of the windows can make the nodes late
	before := p.compare(t)

	node := f.cluster.Servers[1]
	f.cli(t, "lock", "release", "--force", "--yes", "--reason", "stuck", "watched/a")
	lock(t, second, "watched/a")
	lock(t, first, "watched/b")
	lock(t, first, "watched/c")
	f.cli(t, "cluster", "rename", "--yes", "renamed")
	f.cli(t, "quota", "set", "prefix", "ledger/", "--rate", "5432", "--yes")
	f.applyPolicy(t, "  - {name: newcomer, certificates: [newcomer], grants: [{prefix: new/, verbs: [read]}]}\n")
	f.cluster.Kill(node)
	p.awaitState(t, "degraded")
	for i, after := range p.compare(t) {
		if slices.Equal(after, before[i]) {
			t.Errorf("the changes did not affect %q on page %q", after, p.views[i].page)
		}
	}

	f.cluster.Restart(node)
	p.awaitState(t, "healthy")
	p.compare(t)
	for page, b := range p.tabs {
		if !evaluate[bool](t, b, `window.original === true`) {
			t.Errorf("page %q was reloaded", page)
		}
		b.checkConsole(t)
	}
}

// agree polls slowly, because most checks start the CLI. A page may pause for 15 s between its refreshes.
func agree(t *testing.T, description string, compare func() error) {
	t.Helper()
	cluster.Eventually(t, 2*timeout, description, func() error {
		err := compare()
		if err != nil {
			time.Sleep(500 * time.Millisecond)
		}
		return err
	})
}

// awaitState waits until the CLI reports a state of health, and then until the banner of each page agrees.
func (p *openPages) awaitState(t *testing.T, state string) {
	t.Helper()
	agree(t, "the state "+state, func() error {
		if got := p.status(t).State; got != state {
			return errors.New(got)
		}
		return nil
	})
	want := map[string]string{"degraded": "The cluster is degraded:"}[state]
	for page, b := range p.tabs {
		agree(t, fmt.Sprintf("the banner %q on page %q", want, page), func() error {
			if got := evaluate[string](t, b, `document.querySelector("#unready b")?.textContent ?? ""`); got != want {
				return fmt.Errorf("the banner is %q", got)
			}
			return nil
		})
	}
}

// compare waits until each view and each chart is current, and returns the lines of the views.
func (p *openPages) compare(t *testing.T) (all [][]string) {
	t.Helper()
	since := time.Now()
	for _, v := range p.views {
		agree(t, fmt.Sprintf("page %q to agree with the CLI", v.page), func() error {
			want, shown := v.want(t), evaluate[[]string](t, p.tabs[v.page], "%s", v.shown)
			slices.Sort(want)
			slices.Sort(shown)
			if !slices.Equal(shown, want) {
				return fmt.Errorf("the page shows %q, and the CLI %q", shown, want)
			}
			all = append(all, shown)
			return nil
		})
	}
	p.compareCharts(t, since)
	p.compareHeatMap(t, since)
	return all
}

// history returns what the charts should show. The CLI has no command for it.
func (p *openPages) history(t *testing.T, node string) *placementv1.GetHistoryResponse {
	t.Helper()
	resp, err := p.cluster.Placement().GetHistory(t.Context(),
		&placementv1.GetHistoryRequest{WindowMs: 300_000, Node: node, WithHeatMap: node == ""})
	check(t, err)
	return resp
}

// lastPlotted is a script that returns the newest value of each series that uPlot has, and its time.
const lastPlotted = `Object.fromEntries(uPlot.sync("history").plots.flatMap((plot) =>
	plot.series.map((series, i) => [i ? series.label : "time", plot.data[i].at(-1) ?? 0])))`

func clusterValues(p *placementv1.HistoryPoint) map[string]float64 {
	return map[string]float64{
		"acquires": p.AcquireRate, "queued": p.QueueRate, "p50": float64(p.P50Us) / 1e3, "p99": float64(p.P99Us) / 1e3,
		"failed": p.FailureRate, "held": float64(p.Holds), "waiting": float64(p.Waits),
		"expired": float64(p.HoldsExpired), "forced": float64(p.HoldsForced),
	}
}

func nodeValues(p *placementv1.HistoryPoint) map[string]float64 {
	n := p.Node
	return map[string]float64{
		"acquires": n.GetAcquireRate(), "p99": float64(n.GetP99Us()) / 1e3, "leaders": float64(n.GetLeaders()),
		"cpu": 100 * n.GetCpuCores(), "memory": float64(n.GetResidentBytes()) / (1 << 20),
		"fsync": float64(n.GetFsyncP99Us()) / 1e3,
	}
}

func (p *openPages) compareCharts(t *testing.T, since time.Time) {
	t.Helper()
	for _, c := range []struct {
		page, node, chart string
		values            func(*placementv1.HistoryPoint) map[string]float64
	}{{"", "", "held", clusterValues}, {"node?name=n2", "n2", "memory", nodeValues}} {
		agree(t, fmt.Sprintf("the charts of page %q to agree with the history", c.page), func() error {
			plotted, points := evaluate[map[string]float64](t, p.tabs[c.page], lastPlotted), p.history(t, c.node).Points
			i := slices.IndexFunc(points, func(point *placementv1.HistoryPoint) bool {
				return point.UnixMs >= since.UnixMilli() && math.Abs(float64(point.UnixMs)/1e3-plotted["time"]) < 0.01
			})
			if i < 0 {
				return fmt.Errorf("the charts end at %v", time.Unix(int64(plotted["time"]), 0))
			}
			for key, want := range c.values(points[i]) {
				if got, ok := plotted[key]; !ok || math.Abs(got-want) > 0.01 {
					return fmt.Errorf("the charts have %v, and the history has %v for %s", plotted, want, key)
				}
			}
			return nil
		})
		p.checkRedrawn(t, c.page, fmt.Sprintf("[data-chart=%s] canvas", c.chart))
	}
	agree(t, "the chart of holds to agree with the CLI", func() error {
		got, want := evaluate[map[string]float64](t, p.tabs[""], lastPlotted)["held"], p.status(t).Holds
		if int(got) != want {
			return fmt.Errorf("the chart has %v, and the CLI %d", got, want)
		}
		return nil
	})
}

// lastColumn is a script that points at the newest cell of each row of the heat map, and returns the descriptions.
const lastColumn = `((canvas, box) => Array.from({length: (box.height - 22) / 22}, (_, row) => {
	canvas.dispatchEvent(new PointerEvent("pointermove", {clientX: box.right - 2, clientY: box.top + 22 * row + 11}));
	return document.getElementById("heat-cell").textContent;
}))(document.getElementById("heat"), document.getElementById("heat").getBoundingClientRect())`

func (p *openPages) compareHeatMap(t *testing.T, since time.Time) {
	t.Helper()
	agree(t, "the heat map to agree with the history", func() error {
		shown, h := evaluate[[]string](t, p.tabs["load"], lastColumn), p.history(t, "")
		for i, point := range h.Points {
			at := time.UnixMilli(point.UnixMs)
			matches := func(text string, row *placementv1.HeatRow) bool {
				var rate float64
				format := fmt.Sprintf("Shard %d at %s: %%f", row.FirstShard, at.Format(time.TimeOnly))
				_, err := fmt.Sscanf(text, format, &rate)
				return err == nil && math.Abs(rate-float64(row.Rates[i])) < 0.06
			}
			if at.After(since) && len(shown) > 0 && slices.EqualFunc(shown, h.HeatMap, matches) {
				return nil
			}
		}
		return fmt.Errorf("the last column is %q, and the history %v", shown, h.HeatMap)
	})
	p.checkRedrawn(t, "load", "#heat")
}

// checkRedrawn waits until a canvas has coloured pixels, and differs from its last picture.
func (p *openPages) checkRedrawn(t *testing.T, page, selector string) {
	t.Helper()
	key := [2]string{page, selector}
	agree(t, "a new picture in "+selector, func() error {
		picture := evaluate[string](t, p.tabs[page],
			`((canvas) => %s(canvas) ? canvas.toDataURL() : "")(document.querySelector(%q))`, hasColor, selector)
		if picture == "" || picture == p.pictures[key] {
			return errors.New("the canvas is empty or unchanged")
		}
		p.pictures[key] = picture
		return nil
	})
}
