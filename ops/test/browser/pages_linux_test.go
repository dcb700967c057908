//go:build system

package browser

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func (f *fixture) testSortedLocks(t *testing.T) {
	f.open(t, "locks")
	f.click(t, `a[href="locks?sort=age"]`)
	f.awaitText(t, "#locks tbody tr", "tenant/held") // the last by name
	f.awaitText(t, "#locks", "paged/30", "More locks match")
	f.click(t, `a[href="locks?sort=waiters"]`)
	f.awaitText(t, "#locks tbody tr", "paged/00")

	out, errs, _ := cluster.CLI(t, f.cluster.ClientEnv(cluster.Admin), "lock", "ls", "--sort", "age", "--limit", "2")
	if !strings.Contains(out, "tenant/held") || !strings.Contains(errs, "--limit") {
		t.Errorf("mortise lock ls --sort age: %s%s", out, errs)
	}
}

func (f *fixture) testSessions(t *testing.T) {
	locks := lockv1.NewLockServiceClient(f.cluster.Dial(f.cluster.Servers[2].GRPC))
	s, err := locks.OpenSession(t.Context(), &lockv1.OpenSessionRequest{Client: "unary", TtlMs: new(uint64(600_000))})
	check(t, err)
	_, err = locks.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "ledger/unary"})
	check(t, err)
	f.open(t, "sessions?id="+f.holderSession)
	f.awaitText(t, "#session dl", hostileClient)
	f.checkInert(t)
	f.open(t, "sessions?client=unary")
	f.awaitText(t, "#sessions tbody", "unary")
}

func (f *fixture) testNode(t *testing.T) {
	f.open(t, "topology")
	f.click(t, "[data-node=n2] a")
	f.awaitText(t, "#node", "up", f.cluster.Servers[1].Listen, f.cluster.Status().Nodes[1].Version)
	f.awaitText(t, "#certificates", "tls.cert_file", "tls.ca_file", " left")
	f.click(t, "#limits a")
	f.awaitText(t, "#limits", "Sessions at its gateway", "_connections")
	f.await(t, "the node's history", `(({series: s}) => s.memory?.at(-1) > 1 && s.cpu.at(-1) > 0
		)(JSON.parse(document.querySelector("[data-history]").dataset.history))`)
	f.await(t, "a drawn chart", `%s(document.querySelector("[data-chart=memory] canvas"))`, hasColor)
}

func (f *fixture) testPolicy(t *testing.T) {
	f.click(t, `aside a[href="policy"]`)
	f.awaitText(t, "#policy", "reader", "tenant/", "force", "no expiry")
}

// startIngress runs nginx with the documented location, and returns the URL of the console behind it. It has another
// host name than the gateway, so the two share no cookies.
func (f *fixture) startIngress(t *testing.T, gateway string) string {
	const nginx = "/usr/sbin/nginx"
	if _, err := os.Stat(nginx); err != nil {
		t.Skip("install nginx to enable (apt-get install nginx): nginx was not found")
	}
	guide, err := os.ReadFile("../../../docs/operate/console.md")
	check(t, err)
	location := strings.NewReplacer("10.0.0.1:7421", gateway, "/etc/mortise/ca.crt", f.cluster.CAFile()).
		Replace(regexp.MustCompile("(?s)```nginx(.*?)```").FindStringSubmatch(string(guide))[1])
	_, port, _ := strings.Cut(cluster.FreeAddr(t), ":")
	pair, err := f.cluster.CA.IssueNode("proxy", []string{"localhost"}, cluster.CertValidity)
	check(t, err)
	dir := t.TempDir()
	check(t, os.WriteFile(filepath.Join(dir, "proxy.pem"), slices.Concat(pair.Cert, pair.Key), 0o600))
	check(t, os.WriteFile(filepath.Join(dir, "config"), fmt.Appendf(nil, `
		daemon off; master_process off; pid nginx.pid; events {}
		http {
			access_log off; client_body_temp_path tmp; proxy_temp_path tmp;
			fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
			proxy_redirect off; # as in most ingress controllers
			server { listen 127.0.0.1:%s ssl; ssl_certificate proxy.pem; ssl_certificate_key proxy.pem; %s }
		}`, port, location), 0o600))
	cluster.StartProcess(t, "nginx", exec.Command(nginx, "-p", dir, "-e", "stderr", "-c", filepath.Join(dir, "config")))
	cluster.Eventually(t, timeout, "nginx to listen", func() error {
		_, err := os.Stat(filepath.Join(dir, "nginx.pid"))
		return err
	})
	return "https://localhost:" + port + "/tools/mortise/"
}

// testIngress relies on the browser's console to report any request outside the prefix, for which nginx has no page.
func (f *fixture) testIngress(t *testing.T) {
	direct := f.base
	f.base = f.startIngress(t, f.cluster.HTTP)
	defer func() { f.base = direct }()
	defer perform(t, f.tab, chromedp.Navigate("about:blank")) // ends the refreshes before nginx stops

	f.open(t, "?period=1h")
	f.fill(t, "token", adminToken)
	f.click(t, "form button")
	f.await(t, "the page from before the sign-in", `location.href === %q`, f.base+"?period=1h")
	f.await(t, "a drawn chart", `%s(document.querySelector("[data-chart=held] canvas"))`, hasColor)
	for _, page := range []string{"node?name=n2", "docs/operate/console.md"} {
		f.open(t, page)
		f.await(t, "links within the prefix", `[...document.querySelectorAll("a, form")].every(
			(e) => (e.href ?? e.action).startsWith(%q)) && document.forms[0]?.token === undefined`, f.base)
	}

	f.open(t, lockPage("ingress"))
	f.awaitText(t, "#holders", "no holder")
	g := lock(t, f.other, "ingress")
	f.awaitText(t, "#holders", "worker-7")
	check(t, g.Release(t.Context()))

	// A refresh after a sign-out in another tab must lead to the form.
	evaluate[bool](t, f.tab, `fetch("sign-out", {method: "POST"}).then(() => true)`)
	f.await(t, "the sign-in page", `location.href.startsWith(%q) && document.readyState === "complete"`,
		f.base+"sign-in?next=lock")
}

// awaitAgreement waits until all pages have the same banner, with the given parts. It does not use the browser, which
// would make only six of the slow requests at a time.
func (f *fixture) awaitAgreement(t *testing.T, parts ...string) {
	t.Helper()
	client := http.Client{Transport: f.cluster.HTTPClient(cluster.Admin).Transport, Timeout: timeout}
	bannerOf := func(page string) string {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, f.base+page, nil) // the URL is valid
		req.Header.Set("HX-Request", "true")
		resp, err := client.Do(req)
		if err != nil {
			return err.Error()
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return string(regexp.MustCompile(`id="unready".*\n.*\n[^.]*`).Find(body))
	}
	cluster.Eventually(t, timeout, "all pages to agree", func() error {
		banners := make([]string, len(f.pages()))
		var requests sync.WaitGroup
		for i, page := range f.pages() {
			requests.Go(func() { banners[i] = bannerOf(page) })
		}
		requests.Wait()
		banners = slices.Compact(banners)
		missing := func(part string) bool { return !strings.Contains(banners[0], part) }
		if len(banners) != 1 || slices.ContainsFunc(parts, missing) {
			return fmt.Errorf("the banners are %q", banners)
		}
		return nil
	})
}

func (f *fixture) testNodeDown(t *testing.T) {
	f.signIn(t, adminToken)
	node := f.cluster.Servers[1]
	f.cluster.Kill(node)
	f.awaitAgreement(t, "The cluster is degraded", "1 of 3 nodes are down: n2")
	f.open(t, "node?name=n2")
	f.awaitText(t, "#node .badge", "down")
	f.awaitText(t, "#node .note", "It cannot be reached: connection refused.")
	f.awaitText(t, "#certificates", "Unknown")
	f.cluster.Restart(node)
	f.cluster.WaitReady(node)
}
