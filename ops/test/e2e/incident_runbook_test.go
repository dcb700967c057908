package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// finding is the JSON output of `mortise cluster diagnose` for one problem.
type finding struct {
	Kind                diagnosis.Kind
	Rule, Object, Cause string
	Commands            []string
}

// incident is one kind of problem, as the person on call sees and resolves it.
type incident struct {
	*cluster.Cluster
	kind  diagnosis.Kind
	cause *regexp.Regexp
	// steps are the remaining code blocks of the runbook's entry, with their placeholders filled in.
	steps    []string
	resolved bool
}

// shell runs a command line as Admin in the cluster's directory, and returns its standard output.
func (in *incident) shell(line string, wantStatus ...int) string {
	in.T.Helper()
	cmd := exec.Command("sh", "-c", `mortise() { "$BINARY" "$@"; }; `+line)
	cmd.Env = append(append(os.Environ(), "BINARY="+must(filepath.Abs(cluster.Binary))(in.T)),
		in.ClientEnv(cluster.Admin)...)
	var errs strings.Builder
	cmd.Dir, cmd.Stderr = in.Dir, &errs
	out, err := cmd.Output()
	if !slices.Contains(wantStatus, cmd.ProcessState.ExitCode()) {
		in.T.Fatalf("%s: %v, want exit status %v:\n%s%s", line, err, wantStatus, out, &errs)
	}
	return string(out)
}

// diagnose returns the findings of the incident's kind, and an error if a check could not run.
func (in *incident) diagnose() ([]finding, error) {
	in.T.Helper()
	time.Sleep(250 * time.Millisecond) // callers poll, and each call starts a process
	var r struct {
		Findings  []finding
		Unchecked []string
	}
	err := json.Unmarshal([]byte(in.shell("mortise cluster diagnose -o json", 0, 3)), &r)
	if err == nil && len(r.Unchecked) > 0 {
		err = fmt.Errorf("unchecked: %q", r.Unchecked)
	}
	return slices.DeleteFunc(r.Findings, func(f finding) bool { return f.Kind != in.kind }), err
}

// overview returns the text of the console's overview page.
func (in *incident) overview() string {
	t := in.T
	time.Sleep(250 * time.Millisecond) // callers poll
	req := must(http.NewRequestWithContext(within(t, 20*time.Second), "GET", in.URL(in.HTTP, "/ui/"), nil))(t)
	req.Header.Set("HX-Request", "true") // as the page's refresh does, which waits for slow calls
	resp := must(in.HTTPClient(cluster.Admin).Do(req))(t)
	defer resp.Body.Close()
	page := string(must(io.ReadAll(resp.Body))(t))
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("/ui/: %s: %s", resp.Status, page)
	}
	return html.UnescapeString(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(page, ""))
}

// awaitIncident waits until the CLI and the console blame the object with a cause that matches the pattern. It then
// reads the runbook's entry, which must contain the finding's commands. placeholders alternates words of the runbook
// and their values.
func awaitIncident(c *cluster.Cluster, rule, object, pattern string, placeholders ...string) *incident {
	t, kind, cause := c.T, diagnosis.Rules()[rule], regexp.MustCompile(pattern)
	in := &incident{Cluster: c, kind: kind, cause: cause}
	t.Helper()
	t.Cleanup(func() {
		if !in.resolved && !t.Failed() {
			t.Errorf("the test does not wait for the end of %s", kind)
		}
	})
	var found []finding
	start := time.Now()
	cluster.Eventually(t, time.Minute, "the finding "+rule, func() error {
		found, _ = in.diagnose()
		if len(found) != 1 || found[0].Rule != rule || found[0].Object != object || !cause.MatchString(found[0].Cause) {
			return fmt.Errorf("got %+v, want one for %s that matches %s", found, object, cause)
		}
		return nil
	})
	figure(t, "%s was reported after %v", kind, time.Since(start).Round(100*time.Millisecond))
	text := in.shell("mortise cluster diagnose", 3)
	t.Logf("mortise cluster diagnose:\n%s", text)
	if !cause.MatchString(text) {
		t.Errorf("the text output does not match %s", cause)
	}
	cluster.Eventually(t, 20*time.Second, "the console to name the cause", func() error {
		page := in.overview()
		if !cause.MatchString(page) || !strings.Contains(page, found[0].Commands[len(found[0].Commands)-1]) {
			return fmt.Errorf("the cause %s or the command is missing from:\n%s", cause, page)
		}
		return nil
	})

	title := "\n## " + strings.ToUpper(string(kind[:1])) + strings.ReplaceAll(string(kind[1:]), "-", " ") + "\n"
	_, entry, _ := strings.Cut(string(must(os.ReadFile(repository+"/docs/operate/runbook.md"))(t)), title)
	entry, _, _ = strings.Cut(strings.NewReplacer(placeholders...).Replace(entry), "\n## ")
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(entry, -1) {
		in.steps = append(in.steps, block[1])
	}
	for _, command := range found[0].Commands {
		if !strings.Contains(strings.Join(in.steps, ""), command+"\n") {
			t.Errorf("the finding suggests %q, which is not among the runbook's commands %q", command, in.steps)
		}
	}
	return in
}

// step runs the runbook's next code block, confirming any prompt, and returns the output.
func (in *incident) step() (out string) {
	in.T.Helper()
	for line := range strings.Lines(in.steps[0]) {
		line, want := strings.TrimSpace(line), 0
		if strings.Contains(in.shell(line+" --help", 0), " --yes ") {
			line += " --yes"
		}
		if line == "mortise lock deadlocks" {
			want = 3
		}
		text := in.shell(line, want)
		in.T.Logf("%s:\n%s", line, text)
		out += text
	}
	in.steps = in.steps[1:]
	return out
}

// awaitResolved waits until the finding is gone. All steps must have run.
func (in *incident) awaitResolved() {
	in.T.Helper()
	if len(in.steps) > 0 {
		in.T.Fatalf("the test omits the runbook's steps %q", in.steps)
	}
	cluster.Eventually(in.T, 90*time.Second, "the end of "+string(in.kind), func() error {
		found, err := in.diagnose()
		if len(found) > 0 {
			return fmt.Errorf("still reported: %s", found[0].Cause)
		}
		if err == nil && in.cause.MatchString(in.overview()) {
			return errors.New("the console still reports it")
		}
		return err
	})
	in.resolved = true
}

func requireMatch(t *testing.T, text, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(text) {
		t.Fatalf("no match for %s in:\n%s", pattern, text)
	}
}
