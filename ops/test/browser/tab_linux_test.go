//go:build system

package browser

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// timeout bounds each step. It is long because the machine may be busy with other tests.
const timeout = 30 * time.Second

// tab is a browser tab at one gateway's console. It records the errors and warnings of the browser's console, which
// include exceptions, failed requests and violations of the content security policy.
type tab struct {
	ctx  context.Context
	base string // the URL of the console

	mu       sync.Mutex
	messages []string
}

func findChromium(t *testing.T) string {
	path, err := exec.LookPath(cmp.Or(os.Getenv("CHROMIUM"), "chromium"))
	if err != nil {
		t.Skip("install Chromium to enable (apt-get install chromium): chromium was not found")
	}
	return path
}

func openTab(t *testing.T, chromium, base string, extra ...chromedp.ExecAllocatorOption) *tab {
	options := slices.Concat(chromedp.DefaultExecAllocatorOptions[:], []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(chromium), chromedp.IgnoreCertErrors, chromedp.DisableGPU, chromedp.WindowSize(1280, 900),
		chromedp.Flag("disable-component-update", true), chromedp.StartTimeout(timeout),
	}, extra)
	ctx, stopBrowser := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(stopBrowser)
	return attach(ctx, t, base)
}

// newWindow returns a tab of the same browser. It has its own window, because a tab in the background is not refreshed.
func (b *tab) newWindow(t *testing.T) *tab {
	return attach(b.ctx, t, b.base, chromedp.WithNewWindow(true))
}

func attach(parent context.Context, t *testing.T, base string, options ...chromedp.ContextOption) *tab {
	ctx, closeTab := chromedp.NewContext(parent, options...)
	t.Cleanup(closeTab)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatal(err)
	}
	b := &tab{ctx: ctx, base: base}
	messages := chromedp.Console(ctx)
	go func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			if strings.HasSuffix(m.URL, "/favicon.ico") {
				continue // requested only for responses in plain text, which cannot name their icon
			}
			if m.Type == chromedp.ConsoleError || m.Type == chromedp.ConsoleWarning || m.IsException() {
				b.mu.Lock()
				b.messages = append(b.messages, m.URL+": "+m.String())
				b.mu.Unlock()
			}
		}
	}()
	return b
}

// run runs a subtest, which fails if it leaves an error in the browser's console.
func (b *tab) run(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		test(t)
		b.checkConsole(t)
	})
}

// checkConsole reports and removes the errors in the browser's console.
func (b *tab) checkConsole(t *testing.T) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.messages {
		t.Errorf("browser console: %s", m)
	}
	b.messages = nil
}

// forgetErrors removes the errors of the responses with an HTTP status, of which a retrying page gets any number.
func (b *tab) forgetErrors(status string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages = slices.DeleteFunc(b.messages, func(m string) bool { return strings.Contains(m, "status of "+status) })
}

// expectError waits for an error in the browser's console, and removes it.
func (b *tab) expectError(t *testing.T, part string) {
	t.Helper()
	cluster.Eventually(t, timeout, "an error in the browser's console", func() error {
		b.mu.Lock()
		defer b.mu.Unlock()
		i := slices.IndexFunc(b.messages, func(m string) bool { return strings.Contains(m, part) })
		if i < 0 {
			return fmt.Errorf("none of %q contains %q", b.messages, part)
		}
		b.messages = slices.Delete(b.messages, i, i+1)
		return nil
	})
}

func perform[T any](t *testing.T, b *tab, action chromedp.Action[T]) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, timeout)
	defer cancel()
	result, err := chromedp.Run(ctx, action)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func evaluate[T any](t *testing.T, b *tab, script string, args ...any) T {
	t.Helper()
	return perform(t, b, chromedp.Evaluate[T](fmt.Sprintf(script, args...), chromedp.EvalAwaitPromise))
}

// open navigates to a page, given by its URL relative to the console.
func (b *tab) open(t *testing.T, page string) {
	t.Helper()
	perform(t, b, chromedp.Navigate(b.base+page))
}

// click clicks a link or button, and waits until the next page has loaded.
func (b *tab) click(t *testing.T, selector string) {
	t.Helper()
	b.await(t, selector, `document.querySelector(%q) !== null`, selector)
	// One script finds and clicks the element, because a refresh could replace it between two commands.
	evaluate[bool](t, b, `document.querySelector(%q).click(), window.previous = true`, selector)
	b.await(t, "the next page", `!window.previous && document.readyState === "complete"`)
}

func (b *tab) fill(t *testing.T, field, text string) {
	t.Helper()
	perform(t, b, chromedp.SendKeys(chromedp.CSS(fmt.Sprintf("input[name=%s]", field)), text))
}

// await waits until a script yields true. It tolerates errors, which a navigation in progress causes.
func (b *tab) await(t *testing.T, description, script string, args ...any) {
	t.Helper()
	cluster.Eventually(t, timeout, description, func() error {
		ctx, cancel := context.WithTimeout(b.ctx, timeout)
		defer cancel()
		if ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool](fmt.Sprintf(script, args...))); ok || err != nil {
			return err
		}
		text, _ := chromedp.Run(ctx, chromedp.Evaluate[string](`location.href + "\n" + document.body.innerText`))
		return fmt.Errorf("the page is %s", text)
	})
}

// awaitText waits until the text of an element contains all the parts. It does not reload the page.
func (b *tab) awaitText(t *testing.T, selector string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		b.await(t, fmt.Sprintf("%q in %s", part, selector),
			`document.querySelector(%q)?.textContent.includes(%q) === true`, selector, part)
	}
}

// signIn signs out if necessary, and enters a token on the page to which the console redirects.
func (b *tab) signIn(t *testing.T, token string) {
	t.Helper()
	b.open(t, "locks")
	if evaluate[bool](t, b, `document.querySelector(".viewer button") !== null`) {
		b.click(t, ".viewer button")
	}
	b.fill(t, "token", token)
	b.click(t, "form button")
}
