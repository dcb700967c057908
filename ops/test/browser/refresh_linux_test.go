//go:build system

package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/gateway/console"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestRefresh checks that a page stays current whatever its viewer does, or says that it is old. The browser goes
// through nginx to a standalone gateway. Each subtest can run alone.
func TestRefresh(t *testing.T) {
	f := start(t)
	gateway := f.cluster.StartGateway("g1", cluster.FreeAddr(t))
	f.base = f.startIngress(t, gateway.HTTP)
	f.signIn(t, adminToken)
	f.run(t, "Focus", f.testFocus)
	f.run(t, "Phone", f.testPhone)
	f.run(t, "DoubleClick", f.testDoubleClick)
	f.run(t, "HiddenTab", f.testHiddenTab)
	f.run(t, "StaticPage", f.testStaticPage)
	f.run(t, "Selection", f.testSelection)
	f.run(t, "SlowFirstLoad", f.testSlowFirstLoad)
	f.run(t, "GatewayDown", func(t *testing.T) { f.testGatewayDown(t, gateway) })
}

// awaitRefresh waits until the page has received two more responses, and so has processed at least the first.
func (b *tab) awaitRefresh(t *testing.T) {
	t.Helper()
	const count = `performance.getEntriesByName(location.href, "resource").length`
	b.await(t, "a refresh", count+" >= %d", evaluate[int](t, b, count)+2)
}

// centre returns the position of an element in the viewport.
func (b *tab) centre(t *testing.T, selector string) (x, y float64) {
	t.Helper()
	b.await(t, selector, `document.querySelector(%q) !== null`, selector)
	p := evaluate[[2]float64](t, b, `((r) => [r.x + r.width / 2, r.y + r.height / 2]
		)(document.querySelector(%q).getBoundingClientRect())`, selector)
	return p[0], p[1]
}

func (f *fixture) testSelection(t *testing.T) {
	node := f.cluster.Servers[1]
	f.open(t, "")
	f.cluster.Kill(node)
	f.awaitText(t, "#state", "degraded")
	f.awaitRefresh(t)
	const suggestion, selection = "[data-kind=node-down] .command", `getSelection().toString()`
	var command string
	// A refresh may move the command just before the click.
	cluster.Eventually(t, timeout, "a click to select the command", func() error {
		evaluate[bool](t, f.tab, `document.querySelector(%q)?.scrollIntoView({block: "center"}), true`, suggestion)
		perform(t, f.tab, chromedp.MouseClickXY(f.centre(t, suggestion)))
		command = evaluate[string](t, f.tab, selection)
		if !strings.HasPrefix(command, "mortise node") {
			return fmt.Errorf("the selection is %q", command)
		}
		return nil
	})
	f.awaitRefresh(t)
	if got := evaluate[string](t, f.tab, selection); got != command {
		t.Errorf("the selection was %q, and is %q after a refresh", command, got)
	}
	f.cluster.Restart(node)
	f.awaitText(t, "#state", "healthy")
}

func (f *fixture) testFocus(t *testing.T) {
	lock(t, f.other, "focus/b")
	f.open(t, "locks?prefix=focus/")
	f.awaitText(t, "#locks", "focus/b")
	perform(t, f.tab, chromedp.KeyEvent("\t"))
	evaluate[bool](t, f.tab, `document.querySelector("#locks a.name").focus(), true`)
	lock(t, f.other, "focus/a")
	f.awaitText(t, "#locks tbody tr", "focus/a")
	if got := evaluate[string](t, f.tab, `document.querySelector(":focus-visible")?.text ?? ""`); got != "focus/b" {
		t.Errorf("the focus moved from the link focus/b to %q", got)
	}
}

func (f *fixture) testPhone(t *testing.T) {
	perform(t, f.tab, chromedp.EmulateViewport(375, 740))
	defer perform(t, f.tab, chromedp.EmulateReset())
	checkReachable := func() {
		t.Helper()
		x, y := f.centre(t, "#holders a.danger")
		if !evaluate[bool](t, f.tab, `((e) => e?.text === "Force release" && e.getBoundingClientRect().right <= 375
			)(document.elementFromPoint(%f, %f))`, x, y) {
			t.Errorf("Force release, at (%.0f, %.0f), is not on the screen", x, y)
		}
	}
	lock(t, f.other, "phone")
	f.open(t, lockPage("phone"))
	checkReachable()
	evaluate[int](t, f.tab, `document.getElementById("holders").scrollLeft = 120`)
	go f.holder.Lock(context.WithoutCancel(t.Context()), "phone")
	f.awaitText(t, "#queue", hostileClient)
	if got := evaluate[int](t, f.tab, `document.getElementById("holders").scrollLeft`); got != 120 {
		t.Errorf("a refresh scrolled the table from 120 to %d", got)
	}
	checkReachable()
}

func (f *fixture) testDoubleClick(t *testing.T) {
	target := &url.URL{Scheme: "https", Host: f.cluster.HTTP}
	proxy := &httputil.ReverseProxy{
		Transport: f.cluster.HTTPClient(cluster.Admin).Transport,
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(target); r.Out.Host = r.In.Host },
	}
	var posts atomic.Int32
	slow := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			posts.Add(1)
			time.Sleep(300 * time.Millisecond)
		}
		proxy.ServeHTTP(w, r)
	}))
	defer slow.Close()
	defer perform(t, f.tab, chromedp.Navigate("about:blank")) // ends the refreshes before the proxy stops

	lock(t, f.other, "double")
	perform(t, f.tab, chromedp.Navigate(slow.URL+console.Prefix+lockPage("double")))
	f.click(t, "#holders a.danger")
	f.fill(t, "reason", "stuck")
	// The page times the clicks, because the browser holds back commands during a navigation.
	evaluate[bool](t, f.tab, `((button) => (button.click(), setTimeout(() => button.click(), 150), true)
		)(document.querySelector("main form button"))`)
	f.awaitText(t, "#released", "Released the hold")
	if n := posts.Load(); n != 1 {
		t.Errorf("the browser submitted the form %d times", n)
	}
}

const (
	// skipMinute advances the page's wall clock.
	skipMinute = `Date.now = ((now) => () => now() + 60_000)(Date.now), true`
	saysOld    = `/old data.*updated \d+ s ago/.test(document.body.innerText)`
)

// testHiddenTab replaces document.hidden, because a headless browser has no window to hide.
func (f *fixture) testHiddenTab(t *testing.T) {
	const setHidden = `Object.defineProperty(document, "hidden", {value: %t, configurable: true}),
		document.dispatchEvent(new Event("visibilitychange"))`
	f.open(t, "locks?prefix=hidden/")
	f.awaitText(t, "#locks", "No strict lock in use")
	evaluate[bool](t, f.tab, setHidden, true)
	lock(t, f.other, "hidden/a")
	evaluate[bool](t, f.tab, skipMinute)
	if !evaluate[bool](t, f.tab, setHidden+", "+saysOld, false) {
		t.Error("a tab that returns after a minute does not say that its data is old")
	}
	f.awaitText(t, "#locks", "hidden/a")
	f.await(t, "the banner to disappear", "!"+saysOld)
}

func (f *fixture) testStaticPage(t *testing.T) {
	f.open(t, "plan")
	f.await(t, "a plan", `document.querySelector("#plan :is(table, .empty)") !== null && !`+saysOld)
	evaluate[bool](t, f.tab, skipMinute)
	f.await(t, "the age of the plan", saysOld)
	f.click(t, "#stale a")
	f.await(t, "a new plan", `document.querySelector("#plan") !== null && !`+saysOld)
}

func (f *fixture) testSlowFirstLoad(t *testing.T) {
	for page, canvas := range map[string]string{"": "[data-chart=held] canvas", "load": "#heat"} {
		f.cluster.Signal(syscall.SIGSTOP, f.cluster.Servers[:3]...)
		f.open(t, page)
		empty := evaluate[bool](t, f.tab, `document.querySelector("[data-history]") === null`)
		f.cluster.Signal(syscall.SIGCONT, f.cluster.Servers[:3]...)
		if !empty {
			t.Fatalf("page %q had its history although all nodes were frozen", page)
		}
		f.await(t, "a drawn "+canvas, `%s(document.querySelector(%q))`, hasColor, canvas)
	}
}

func (f *fixture) testGatewayDown(t *testing.T, gateway *cluster.Server) {
	f.open(t, "locks?prefix=tenant/")
	f.awaitText(t, "#locks", "tenant/held")
	f.cluster.Kill(gateway)
	f.await(t, "the age of the data", saysOld)
	f.awaitText(t, "#stale", "HTTP 502")
	f.awaitText(t, "#locks", "tenant/held")
	lock(t, f.other, "tenant/later")
	f.cluster.Restart(gateway)
	f.awaitText(t, "#locks", "tenant/later")
	f.await(t, "the banner to disappear", "!"+saysOld)
	f.forgetErrors("502")
	f.forgetErrors("503") // until the gateway has the policy
}
