//go:build system

package browser

import (
	"context"
	"errors"
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/gateway/console"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

func TestMain(m *testing.M) { cluster.Main(m) }

const (
	adminToken  = "mortise_token_of_admin"
	readerToken = "mortise_token_of_reader"
	tenantToken = "mortise_token_of_tenant"

	hostileName   = `<script>alert(1)</script>`
	hostileClient = `"><img src=x onerror=alert(2)>`
	hostileReason = `</td><script>alert(3)</script>`
)

const accessPolicy = `
identities:
  - name: admin
    certificates: [admin]
    tokens: [{hash: %q}]
    grants: [{prefix: "", verbs: [acquire, read, force, admin]}]
  - name: reader
    tokens: [{hash: %q}]
    grants: [{prefix: "", verbs: [read]}]
  - name: tenant
    tokens: [{hash: %q}]
    grants: [{prefix: tenant/, verbs: [read]}]
`

// fixture is a secure cluster with some traffic, and a browser at the console of its first node.
type fixture struct {
	*tab
	cluster *cluster.Cluster
	// holder has hostileClient as its name, and hostile is its hold of hostileName.
	holder, other *mortise.Client
	hostile       *mortise.Grant
	holderSession string
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) cli(t *testing.T, args ...string) {
	t.Helper()
	if out, errs, status := cluster.CLI(t, f.cluster.ClientEnv(cluster.Admin), args...); status != 0 {
		t.Fatalf("mortise %v: exit status %d: %s%s", args, status, out, errs)
	}
}

func (f *fixture) client(t *testing.T, name string) *mortise.Client {
	c, err := mortise.Open(context.Background(), mortise.Config{
		Endpoints: []string{f.cluster.GRPC}, TLSFiles: f.cluster.ClientFiles(cluster.Admin), ClientName: name,
		SessionTTL: 5 * time.Minute,
	})
	check(t, err)
	t.Cleanup(func() { c.Close(t.Context()) }) // the context is done, so Close does not wait for a quorum
	return c
}

func lock(t *testing.T, c *mortise.Client, name string) *mortise.Grant {
	t.Helper()
	g, err := c.Lock(t.Context(), name)
	check(t, err)
	return g
}

// applyPolicy applies accessPolicy, followed by more YAML.
func (f *fixture) applyPolicy(t *testing.T, more string) {
	t.Helper()
	file := filepath.Join(f.cluster.Dir, "policy.yaml")
	text := fmt.Sprintf(accessPolicy,
		policy.HashToken(adminToken), policy.HashToken(readerToken), policy.HashToken(tenantToken))
	check(t, os.WriteFile(file, []byte(text+strings.TrimPrefix(more, "\n")), 0o600))
	f.cli(t, "policy", "apply", "--yes", file)
}

func start(t *testing.T) *fixture {
	chromium, f := findChromium(t), startCluster(t)
	f.tab = openTab(t, chromium, f.cluster.URL(f.cluster.HTTP, console.Prefix))
	return f
}

// startCluster returns a fixture without a browser.
func startCluster(t *testing.T) *fixture {
	c := cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	f := &fixture{cluster: c}
	f.applyPolicy(t, "")
	f.cli(t, "quota", "set", "prefix", "ledger/", "--rate", "4321", "--yes")

	f.holder, f.other = f.client(t, hostileClient), f.client(t, "worker-7")
	f.hostile = lock(t, f.holder, hostileName)
	lock(t, f.holder, "tenant/held")
	time.Sleep(time.Millisecond) // the resolution of a lock's age
	for i := range 60 {
		lock(t, f.other, fmt.Sprintf("paged/%02d", i))
	}
	go f.client(t, "waiter").Lock(t.Context(), "paged/00")
	go func() {
		ticker := time.NewTicker(100 * time.Millisecond)
		defer ticker.Stop()
		for ; t.Context().Err() == nil; <-ticker.C {
			f.other.Do(t.Context(), "ledger/hot", func(context.Context, *mortise.Grant) error { return nil })
		}
	}()
	// These holds expire.
	locks := lockv1.NewLockServiceClient(c.Dial(c.GRPC))
	for _, name := range []string{"ledger/crashed", "tenant/crashed"} {
		req := &lockv1.OpenSessionRequest{Client: "crasher", TtlMs: new(uint64(6000))}
		s, err := locks.OpenSession(t.Context(), req)
		check(t, err)
		_, err = locks.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: s.SessionId, Name: name})
		check(t, err)
	}
	held, err := locks.Describe(t.Context(), &lockv1.DescribeRequest{Name: hostileName})
	check(t, err)
	f.holderSession = held.Holders[0].Session
	return f
}

// TestConsole uses the console as an admin would. Its subtests depend on their order.
func TestConsole(t *testing.T) {
	f := start(t)
	f.run(t, "SignIn", f.testSignIn)
	f.run(t, "ContentSecurityPolicy", f.testContentSecurityPolicy)
	f.run(t, "ReadOnlyIdentity", f.testReadOnlyIdentity)
	f.run(t, "CrossSiteForm", f.testCrossSiteForm)
	f.run(t, "Socket", f.testSocket)
	f.run(t, "ForceRelease", f.testForceRelease)
	f.run(t, "LiveData", f.testLiveData)
	f.run(t, "SortedLocks", f.testSortedLocks)
	f.run(t, "Sessions", f.testSessions)
	f.run(t, "Node", f.testNode)
	f.run(t, "Policy", f.testPolicy)
	f.run(t, "Ingress", f.testIngress)
	f.run(t, "Tenant", f.testTenant)
	f.run(t, "NodeDown", f.testNodeDown)
	f.run(t, "NoQuorum", f.testNoQuorum)
}

func lockPage(name string) string { return "lock?name=" + url.QueryEscape(name) }

func (f *fixture) releasePage() string {
	return fmt.Sprintf("release?name=%s&token=%d", url.QueryEscape(hostileName), f.hostile.Token())
}

// pages returns the relative URL of every page that shows data.
func (f *fixture) pages() (pages []string) {
	_, query, _ := strings.Cut(f.releasePage(), "?")
	for _, route := range console.Routes() {
		page, ok := strings.CutPrefix(strings.TrimSuffix(route, "{$}"), "GET "+console.Prefix)
		if ok && page != "static/" && page != "docs/" && page != "sign-in" {
			pages = append(pages, page+"?"+query)
		}
	}
	return append(pages, "node?name=n2", "locks?sort=age", "locks?sort=waiters", "sessions?id="+f.holderSession)
}

// checkInert requires that no text from a client has become an element.
func (f *fixture) checkInert(t *testing.T) {
	t.Helper()
	if n := evaluate[int](t, f.tab, `document.querySelectorAll("script:not([src]), main img").length`); n > 0 {
		t.Errorf("%d elements were injected into %s", n, evaluate[string](t, f.tab, "location.href"))
	}
}

func (f *fixture) checkStillHeld(t *testing.T) {
	t.Helper()
	check(t, f.hostile.Check(t.Context()))
}

func (f *fixture) testSignIn(t *testing.T) {
	f.open(t, lockPage(hostileName))
	f.fill(t, "token", adminToken+"x")
	f.click(t, "form button")
	f.expectError(t, "403")
	f.awaitText(t, "form", "the bearer token is not in the policy")
	f.fill(t, "token", adminToken)
	f.click(t, "form button")
	f.awaitText(t, "h1", hostileName)
	f.awaitText(t, "#viewer", "admin")
	if cookie := evaluate[string](t, f.tab, "document.cookie"); cookie != "" {
		t.Errorf("scripts can read the cookie %q", cookie)
	}
}

// testContentSecurityPolicy also shows that the other subtests would notice a violation.
func (f *fixture) testContentSecurityPolicy(t *testing.T) {
	if evaluate[bool](t, f.tab, `document.body.append(
		Object.assign(document.createElement("script"), {text: "window.ran = true"})), window.ran === true`) {
		t.Error("an inline script ran")
	}
	f.expectError(t, "Content Security Policy")
}

func (f *fixture) testReadOnlyIdentity(t *testing.T) {
	f.signIn(t, readerToken)
	f.open(t, lockPage(hostileName))
	f.awaitText(t, "#holders", hostileClient)
	if evaluate[bool](t, f.tab, `document.body.textContent.includes("Force release")`) {
		t.Error("the page offers a forced release")
	}
	f.open(t, f.releasePage())
	f.fill(t, "reason", "not permitted")
	f.click(t, "main form button")
	f.expectError(t, "403")
	f.awaitText(t, "main form", "identity reader does not have the verb force")
	f.checkStillHeld(t)
	f.open(t, "plan")
	f.awaitText(t, "#plan", "Not permitted")
	f.open(t, "policy")
	f.awaitText(t, "#policy", "Not permitted")
}

// testCrossSiteForm submits the form from another port of the same host, to which SameSite cookies offer no protection.
func (f *fixture) testCrossSiteForm(t *testing.T) {
	f.signIn(t, adminToken)
	site := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><form method=post action="%s"><input name=reason value=x><button>Go</button>`,
			html.EscapeString(f.base+f.releasePage()))
	}))
	defer site.Close()
	perform(t, f.tab, chromedp.Navigate(site.URL))
	f.click(t, "button")
	f.awaitText(t, "body", "cross-origin request")
	f.expectError(t, "403")
	f.checkStillHeld(t)
}

// testSocket opens the socket from the gateway's own origin, as a page could after DNS rebinding. Unlike the console,
// /livez has no content security policy.
func (f *fixture) testSocket(t *testing.T) {
	f.open(t, "../livez")
	evaluate[bool](t, f.tab, `new WebSocket("wss://" + location.host + "/v1/socket"), true`)
	f.expectError(t, "Unexpected response code: 403") // the missing credential would cause 401
}

func (f *fixture) testForceRelease(t *testing.T) {
	f.open(t, "locks")
	f.fill(t, "prefix", "<scr")
	f.click(t, "main form button")
	f.awaitText(t, "#locks", hostileName, hostileClient, fmt.Sprint(f.hostile.Token()))
	f.checkInert(t)
	f.click(t, "#locks a.name")
	f.awaitText(t, "#queue", "No client waits")
	granted := make(chan *mortise.Grant, 1)
	go func() {
		g, _ := f.other.Lock(context.WithoutCancel(t.Context()), hostileName)
		granted <- g
	}()
	f.awaitText(t, "#queue", "worker-7") // by a refresh
	f.click(t, `#lock a[href*="why"]`)
	f.awaitText(t, "#why", hostileClient, "running")
	f.checkInert(t)

	f.click(t, "#holders a.danger")
	f.awaitText(t, "#hold", hostileName, hostileClient)
	f.checkInert(t)
	f.fill(t, "reason", hostileReason)
	f.click(t, "main form button")
	f.awaitText(t, "#released", fmt.Sprint(f.hostile.Token()))
	f.awaitText(t, "#holders", "worker-7")
	next := <-granted
	cluster.Eventually(t, timeout, "the holder to learn of its loss", func() error {
		if lost := (*mortise.LostError)(nil); !errors.As(f.hostile.Err(), &lost) {
			return fmt.Errorf("the grant's error is %v", f.hostile.Err())
		}
		return nil
	})
	cluster.Eventually(t, timeout, "an audit record", func() error {
		for line := range strings.Lines(cluster.Tail(f.cluster.Servers[0].Proc.Log, 1<<20)) {
			if strings.Contains(line, "ForceRelease") && strings.Contains(line, "alert(3)") &&
				strings.Contains(line, policy.HashToken(adminToken).Abbreviated()) {
				return nil
			}
		}
		return errors.New("no line has the action, the reason and the credential")
	})

	// A second submission of the form must not affect the next holder.
	f.open(t, f.releasePage())
	f.awaitText(t, "#hold", "nothing to release")
	f.fill(t, "reason", "again")
	f.click(t, "main form button")
	f.awaitText(t, "#released", "nothing to release")
	check(t, next.Check(t.Context()))
}

// hasColor is a script function that reports whether a canvas has a saturated pixel. Axes and empty cells are grey.
const hasColor = `((canvas) => {
	const pen = new OffscreenCanvas(canvas.width, canvas.height).getContext("2d");
	pen.drawImage(canvas, 0, 0);
	return pen.getImageData(0, 0, canvas.width, canvas.height).data.some(
		(red, i, all) => i % 4 === 0 && all[i + 3] > 200 && Math.abs(red - all[i + 2]) > 60);
})`

func (f *fixture) testLiveData(t *testing.T) {
	f.open(t, "losses")
	f.awaitText(t, "#losses", "ledger/crashed", "crasher", "expired")
	f.awaitText(t, "#losses", hostileName, hostileClient, "forced", hostileReason)
	f.checkInert(t)

	f.open(t, "")
	f.awaitText(t, "#state", "healthy")
	f.awaitText(t, "#names", "ledger/hot")
	f.await(t, "all series", `(({series: s}) => s.held?.at(-1) >= 62 &&
		["acquires", "p99", "waiting", "expired", "forced"].every((key) => s[key].some((value) => value > 0))
		)(JSON.parse(document.querySelector("[data-history]").dataset.history))`)
	f.awaitText(t, "#lost", "3 ")
	f.await(t, "six drawn charts",
		`[...document.querySelectorAll("[data-chart] canvas")].filter(%s).length === 6`, hasColor)

	f.open(t, "load")
	f.awaitText(t, "#names", "ledger/hot", "worker-7")
	f.awaitText(t, "#clients", "admin")
	f.awaitText(t, "#prefixes", "ledger/", "4,321")
	f.await(t, "a drawn heat map", `%s(document.getElementById("heat"))`, hasColor)

	f.open(t, "locks?prefix=paged/")
	f.awaitText(t, "#locks", "paged/49")
	f.click(t, "a[rel=next]")
	f.awaitText(t, "#locks", "paged/50", "paged/59")

	f.open(t, "sessions")
	f.awaitText(t, "#sessions", "worker-7", hostileClient)
	f.checkInert(t)
	f.open(t, lockPage(hostileName))
	f.click(t, `a[href^="sessions?id="]`)
	f.awaitText(t, "#session", "worker-7", hostileName, "holds")
	f.checkInert(t)

	_, err := f.cluster.Placement().StartMigration(t.Context(), &placementv1.StartMigrationRequest{
		Kind:  &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}},
		Actor: "admin", Reason: hostileReason,
	})
	check(t, err)
	f.open(t, "topology")
	for _, s := range f.cluster.Servers {
		f.awaitText(t, fmt.Sprintf("[data-node=%s]", s.Name), "up", s.Listen, "CPU", "MiB")
	}
	f.awaitText(t, "#pins", "in place")
	f.awaitText(t, "#events", hostileReason)
	f.checkInert(t)
	f.click(t, `a[href="links"]`)
	f.awaitText(t, "#links", "n3", " ms")
	f.click(t, `a[href="shards"]`)
	f.awaitText(t, "#shards", "placement map", "healthy")
	f.click(t, `a[href="plan"]`)
	f.await(t, "a plan", `document.querySelector("#plan :is(table, .empty)") !== null`)
}

// testTenant runs after an admin has viewed all pages, so it would also detect a cache that viewers share.
func (f *fixture) testTenant(t *testing.T) {
	f.signIn(t, tenantToken)
	f.awaitText(t, "#locks", "tenant/held")
	f.open(t, "losses")
	f.awaitText(t, "#losses", "tenant/crashed")
	for _, page := range f.pages() {
		// Request a refresh, which waits for all calls.
		source := evaluate[string](t, f.tab,
			`fetch(%q, {headers: {"HX-Request": "true"}}).then((r) => r.text())`, f.base+page)
		for _, foreign := range []string{"ledger", "paged/", "worker-7", "127.0.", "reader", "cert_file"} {
			if strings.Contains(source, foreign) {
				t.Errorf("page %q reveals %q to a tenant", page, foreign)
			}
		}
	}
}

// testNoQuorum kills one node and freezes another, so that some calls fail at once and others time out.
func (f *fixture) testNoQuorum(t *testing.T) {
	f.signIn(t, adminToken)
	f.awaitText(t, "#state", "") // the overview is open during the failure
	killed, frozen := f.cluster.Servers[1], f.cluster.Servers[2]
	f.cluster.Kill(killed)
	f.cluster.Signal(syscall.SIGSTOP, frozen)
	f.awaitText(t, "#state", "unavailable")
	f.awaitText(t, "#health", "no leader", killed.Name, frozen.Name, "node-down")
	f.awaitText(t, "#lost", "3 ") // the history needs no quorum
	f.awaitText(t, "#unready", "All strict locks are unavailable")
	f.awaitText(t, "#held", "last known")
	f.await(t, "failed requests",
		`JSON.parse(document.querySelector("[data-history]").dataset.history).series.failed.some((rate) => rate > 0)`)

	// The first response must not wait for a call to time out, which takes at least 5 s.
	var urls []string
	for _, page := range f.pages() {
		urls = append(urls, fmt.Sprintf("%q", f.base+page))
	}
	for _, r := range evaluate[[]struct {
		URL       string `json:"url"`
		Status    int    `json:"status"`
		Explained bool   `json:"explained"`
		TimedOut  bool   `json:"timedOut"`
	}](t, f.tab, `Promise.all([%s].map(async (url) => {
		const response = await fetch(url), text = await response.text();
		return {url, status: response.status, explained: text.includes("needs a quorum"),
			timedOut: text.includes("No response within")};
	}))`, strings.Join(urls, ",")) {
		if r.Status != http.StatusOK || !r.Explained || r.TimedOut {
			t.Errorf("without a quorum: %+v", r)
		}
	}
	f.awaitAgreement(t, "All strict locks are unavailable", "2 of 3 nodes are down")
	f.open(t, "locks")
	f.await(t, "the error of the listing", `document.querySelector("#locks .problem:not(.pending)") !== null`)
}
