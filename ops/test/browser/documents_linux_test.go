//go:build system

package browser

import (
	"io/fs"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/mortise-lock/mortise/docs"
)

// clippedText returns the texts that a reader can reach by no scrolling of a single block, or that a style capitalizes.
const clippedText = `(() => {
	const found = [], walker = document.createTreeWalker(document.querySelector("article"), NodeFilter.SHOW_TEXT);
	while (walker.nextNode()) {
		const text = walker.currentNode, range = document.createRange();
		range.selectNode(text);
		let block = text.parentElement;
		while (block.tagName !== "ARTICLE" && getComputedStyle(block).overflowX === "visible") {
			block = block.parentElement;
		}
		const edge = Math.min(block.getBoundingClientRect().right, document.documentElement.clientWidth);
		const scrolls = getComputedStyle(block).overflowX === "auto" && !%t;
		const cut = !scrolls && block.tagName !== "PRE" && range.getBoundingClientRect().right > edge + 1;
		const capitals = getComputedStyle(text.parentElement).textTransform !== "none";
		if (text.data.trim() && (cut || capitals)) found.push(text.data);
	}
	return found;
})()`

// deadLinks returns the links to the console, their anchors and the images that do not load.
const deadLinks = `(async () => {
	const found = [...document.images].filter((i) => !i.naturalWidth).map((i) => i.src), pages = new Map();
	for (const a of document.querySelectorAll("a[href]")) {
		if (a.origin !== location.origin) continue;
		if (!pages.has(a.pathname)) pages.set(a.pathname, await fetch(a.pathname).then((r) => r.ok && r.text()));
		const page = pages.get(a.pathname);
		if (!page || a.hash && !page.includes(' id="' + decodeURIComponent(a.hash.slice(1)) + '"')) found.push(a.href);
	}
	return found;
})()`

func TestDocuments(t *testing.T) {
	f := start(t)
	f.open(t, "sign-in")
	f.click(t, `a[href$="docs/"]`)
	f.awaitText(t, "article", "Reference")
	f.signIn(t, adminToken) // the link to the overview needs a credential
	check(t, fs.WalkDir(docs.Files, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".md") {
			return err
		}
		f.open(t, "docs/"+name)
		if dead := evaluate[[]string](t, f.tab, deadLinks); len(dead) > 0 {
			t.Errorf("%s has dead links: %q", name, dead)
		}
		source, err := docs.Files.ReadFile(name)
		shown := evaluate[int](t, f.tab, `document.querySelectorAll("article img").length`)
		if want := strings.Count(string(source), "!["); shown != want {
			t.Errorf("%s shows %d of %d figures", name, shown, want)
		}
		for _, width := range []int64{390, 1280} {
			perform(t, f.tab, chromedp.EmulateViewport(width, 800))
			// The tables of the runbook must be readable without scrolling.
			if cut := evaluate[[]string](t, f.tab, clippedText, name == "operate/runbook.md"); len(cut) > 0 {
				t.Errorf("%s at %d pixels loses or capitalizes %d texts, such as %q", name, width, len(cut), cut[0])
			}
		}
		return err
	}))
}
