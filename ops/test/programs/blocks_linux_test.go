//go:build system

package programs

import (
	"cmp"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"
)

// indented is the kind of a code block without a fence. The documents indent what cannot run as written.
const indented = "indented"

// adminGuides are the pages of docs/operate whose scripts and files change the settings of a running cluster. The other
// pages there describe deployments and incidents, and blocks does not account for them.
var adminGuides = []string{"access", "operations", "quotas", "regions", "teams"}

// blocks accounts for the code blocks of the released documents, by their kinds. Each entry has either the test that
// runs the blocks or compares them with an output, as "PART TEST", or the reason why no test can.
var blocks = []struct{ document, kinds, test, reason string }{
	{"README.md", "sh text", "guides TestReadme", ""},
	{"README.md", "python", "python-typescript TestSDKs", ""}, // it equals the first program of python.md
	{"README.md", "mermaid", "", "a diagram"},
	{"README.md", indented, "", "make targets of a checkout"},
	{"docs/operate/access.md", "sh yaml", "admin TestGuides/cluster", ""},
	{"docs/operate/access.md", indented, "", "a line of the log, whose text any release may change"},
	{"docs/operate/operations.md", "sh", "admin TestGuides/cluster", ""},
	{"docs/operate/operations.md", indented, "", "commands that need systemd hosts, or a configured profiling port"},
	{"docs/operate/quotas.md", "sh", "admin TestGuides/cluster", ""},
	{"docs/operate/quotas.md", indented, "", "a formula"},
	{"docs/operate/regions.md", "sh", "admin TestGuides/regions", ""},
	{"docs/operate/teams.md", "sh yaml", "admin TestGuides/cluster", ""}, // tests.patch adds the check of the YAML file
	{"docs/operate/teams.md", indented, "", "a table of the CLI, whose layout any release may change"},
	{"docs/quickstart.md", "go", "guides TestReadme", ""},
	{"docs/quickstart.md", "python js", "python-typescript TestGuides", ""},
	{"docs/quickstart.md", "java", "java TestJavaGuide", ""},
	{"docs/quickstart.md", indented, "", "commands that install an SDK from a checkout, and start the programs"},
	{"docs/tutorial.md", "sh python text", "guides TestTutorial", ""},
	{"docs/use/any-language.md", "csharp", "other-languages TestPrograms/csharp/killed_node", ""},
	{"docs/use/any-language.md", "php", "other-languages TestPrograms/php/killed_node", ""},
	{"docs/use/any-language.md", "ruby", "other-languages TestPrograms/ruby/killed_node", ""},
	{"docs/use/cli.md", "sh", "guides TestReadme", ""},
	{"docs/use/cli.md", "text", "rollout TestGuideSemaphoreRollout", ""},
	{"docs/use/clients.md", indented, "", "commands that build the server in a checkout"},
	{"docs/use/examples.md", indented, "", "a crontab, and commands for the examples, which the part guides runs"},
	{"docs/use/fencing-other-stores.md", "python", "other-stores TestStores", ""},
	{"docs/use/fencing.md", "sql", "fencing TestDocumentedSQL", ""},
	{"docs/use/fencing.md", "sh python", "fencing TestDocumentedScripts", ""},
	{"docs/use/fencing.md", indented, "", "single Go statements; TestToolGoAPI checks their API"},
	{"docs/use/go.md", "go", "go TestGuidesOnOldestGo", ""},
	{"docs/use/go.md", indented, "go TestGuidesOnOldestGo", ""},
	{"docs/use/go.md", "sql", "guides TestGoGuide", ""},
	{"docs/use/http-api.md", "sh json", "guides TestReadme", ""},
	{"docs/use/java.md", "java", "java TestJavaGuide", ""},
	{"docs/use/java.md", "xml", "", "the dependency on one version of the SDK"},
	{"docs/use/java.md", indented, "", "commands that build the SDK and the server in a checkout"},
	{"docs/use/metrics.md", "py", "python-typescript TestSDKs", ""},
	{"docs/use/metrics.md", indented, "", "a pip command, and settings and queries of Prometheus"},
	{"docs/use/python.md", "python py", "python-typescript TestGuides", ""},
	{"docs/use/python.md", indented, "", "commands that install the SDK and build the server in a checkout"},
	{"docs/use/region-failover.md", "sh text", "guides TestRegionFailoverGuide", ""},
	{"docs/use/region-failover.md", indented, "", "an excerpt of a later script"},
	{"docs/use/reservations.md", "python sh yaml", "python-typescript TestReservationGuide", ""},
	{"docs/use/reservations.md", "text", "guides TestGuideTakeOver", ""}, // it also runs the last script
	{"docs/use/sets.md", "go sql", "sets TestSetsGuideTransfer", ""},     // TestSetsGuideConsumer runs the second pair
	{"docs/use/sets.md", "sh", "sets TestSetsGuidePool", ""},             // TestSetsGuideConsumer runs the last script
	{"docs/use/spring.md", "java properties", "java TestJavaGuide", ""},  // TestSpringFencedWrite runs the second pair
	{"docs/use/spring.md", "xml kotlin", "", "the dependency on one version of the SDK"},
	{"docs/use/teams.md", "sh", "admin TestGuides/cluster", ""},
	{"docs/use/teams.md", "plain", "", "a line of the log, whose text any release may change"},
	{"docs/use/tiers.md", "go", "go TestGuidesOnOldestGo", ""},
	{"docs/use/tiers.md", "sh", "admin TestGuides/cluster", ""},
	{"docs/use/tiers.md", "yaml", "", "settings that name the hosts and secret files of a production Redis"},
	{"docs/use/typescript.md", "ts js", "python-typescript TestGuides", ""},
	{"docs/use/typescript.md", indented, "", "commands that install the SDK and build the server in a checkout"},
}

// blockKinds counts the code blocks of a document by kind. A fence without a language has the kind "plain".
func blockKinds(text string) map[string]int {
	kinds, fenced, previous := map[string]int{}, false, ""
	for line := range strings.SplitSeq(text, "\n") {
		if kind, ok := strings.CutPrefix(strings.TrimSpace(line), "```"); ok {
			if fenced = !fenced; fenced {
				kinds[cmp.Or(kind, "plain")]++
			}
		} else if !fenced && previous == "" && strings.HasPrefix(line, "    ") {
			kinds[indented]++
		}
		previous = line
	}
	return kinds
}

func TestReleasedBlocksAreAccountedFor(t *testing.T) {
	tree := os.DirFS(releasedTree(t))
	guides, err := fs.Glob(tree, "docs/use/*.md")
	if err != nil {
		t.Fatal(err)
	}
	remaining := map[string]map[string]int{}
	guides = append(guides, "README.md", "docs/quickstart.md", "docs/tutorial.md")
	for _, name := range adminGuides {
		guides = append(guides, "docs/operate/"+name+".md")
	}
	for _, document := range guides {
		text, err := fs.ReadFile(tree, document)
		if err != nil {
			t.Fatal(err)
		}
		remaining[document] = blockKinds(string(text))
	}
	tested := 0
	for _, b := range blocks {
		count := 0
		for kind := range strings.FieldsSeq(b.kinds) {
			if remaining[b.document][kind] == 0 {
				t.Errorf("%s has no block of the kind %s, or is listed twice with it", b.document, kind)
			}
			count += remaining[b.document][kind]
			delete(remaining[b.document], kind)
		}
		if b.reason != "" {
			t.Logf("not run: %s, %d × %s: %s", b.document, count, b.kinds, b.reason)
			continue
		}
		name, test, _ := strings.Cut(b.test, " ")
		if !slices.ContainsFunc(parts, func(p part) bool { return p.name == name && slices.Contains(p.tests, test) }) {
			t.Errorf("%s needs the test %q, which no part runs", b.document, b.test)
		}
		tested += count
	}
	for document, kinds := range remaining {
		if len(kinds) > 0 {
			t.Errorf("%s has blocks with neither a test nor a reason: %v", document, kinds)
		}
	}
	t.Logf("figure: the tests cover %d code blocks", tested)
}
