//go:build system

package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	mortise "github.com/mortise-lock/mortise/sdk"
)

func poolOf(prefix string, size int) (names []string) {
	for i := range size {
		names = append(names, fmt.Sprint(prefix, i+1))
	}
	return names
}

func openJob(t *testing.T, name string) *mortise.Client {
	return e2e.Open(t, name, time.Minute, e2e.Shared.Use(t).GRPC)
}

// waitInPool returns once a call for count of the names is waiting. The call ends with the test.
func waitInPool(t *testing.T, c *mortise.Client, names []string, count int) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	queued, done := make(chan struct{}), make(chan struct{})
	report := sync.OnceFunc(func() { close(queued) })
	var err error
	go func() {
		defer close(done)
		_, err = c.LockSome(ctx, names, count, mortise.WithOnQueued(func(mortise.Queued) { report() }))
	}()
	t.Cleanup(func() { cancel(); <-done })
	select {
	case <-queued:
	case <-done:
		t.Fatalf("the call did not wait: %v", err)
	}
}

// awaitText reads until the text matches the pattern, in which a dot also matches a line feed.
func awaitText(t *testing.T, read func() string, pattern string) (text string) {
	t.Helper()
	cluster.Eventually(t, 30*time.Second, pattern, func() error {
		if text = read(); !regexp.MustCompile("(?s)" + pattern).MatchString(text) {
			return fmt.Errorf("got:\n%s", text)
		}
		return nil
	})
	return text
}

// output returns a function that runs a command, and returns its output and then its exit status.
func output(t *testing.T, env []string, line string) func() string {
	return func() string {
		out, errs, status := cluster.CLI(t, env, strings.Fields(line)...)
		return fmt.Sprint(out, errs, "exit ", status)
	}
}

func sharedOutput(t *testing.T, line string) func() string {
	return output(t, e2e.Shared.Use(t).Env(), line)
}

// consolePage returns a function that reads a page of the console.
func consolePage(t *testing.T, page string) func() string {
	return func() string {
		_, body, err := cluster.Get(e2e.Shared.Use(t).HTTP, "/ui/"+page)
		return fmt.Sprint(body, err)
	}
}

var turnName = regexp.MustCompile(`\S+#pool-\w+-turn`)

func TestEveryNameOfAPoolShowsItsCallers(t *testing.T) {
	names := poolOf("device/", 3)
	e2e.Must(openOther(t).LockAll(t.Context(), names))(t)
	order := ""
	for i := range 24 {
		waitInPool(t, openJob(t, fmt.Sprint("job-", i)), names, 1)
		order += fmt.Sprintf(`\n%d +job-%d [^\n]*`, i+1, i)
	}
	var out string
	for _, name := range names {
		out = awaitText(t, sharedOutput(t, "lock why "+name), "^"+name+" has 24 waiters\n.*held by someone.*"+order)
		awaitText(t, sharedOutput(t, "lock show "+name), `someone +\d+ +\S+ +24 .*a pool of 3 names has 24 .*`+order)
	}
	awaitText(t, sharedOutput(t, "lock why -o json device/2"),
		`"client": "job-0".*"client": "job-23".*"waiters": 24\n}`)

	turn := turnName.FindString(out)
	const row = `-turn +pool +- +\(first waiter: job-0\) +- +- +24\b`
	awaitText(t, sharedOutput(t, "lock ls device/"), row+`.*device/2 [^\n]* 0\+pool\n`)
	awaitText(t, sharedOutput(t, "lock show "+turn), row+".*"+order)
	awaitText(t, sharedOutput(t, "lock why "+turn), "-turn has 24 waiters\ndevice/1 is held by someone.*"+order)
	for job, mode := range map[string]string{"job-0": `pool \(first\)`, "job-1": "pool"} {
		session := regexp.MustCompile(job + ` .* (\w{32})\n`).FindStringSubmatch(out)[1]
		awaitText(t, sharedOutput(t, "session show "+session), `-turn +waits +\S+ +`+mode+` +- +- +24\nexit 0`)
		awaitText(t, consolePage(t, "sessions?id="+session), `-turn</a>\s*<td><span class="badge warning">waits`)
	}
}

// Of 13 jobs for 10 devices, of which two are reserved, five wait.
func TestConsoleShowsAPoolWithReservedNames(t *testing.T) {
	names, other := poolOf("bench/", 10), openOther(t)
	for _, name := range names[:2] {
		handle := e2e.Must(other.Reserve(t.Context(), name, time.Hour))(t)
		defer lockCommand(t, 0, "unreserve "+handle)
	}
	for i := range 13 {
		if job := openJob(t, fmt.Sprint("job-", i)); i < 8 {
			e2e.Must(job.LockAny(t.Context(), names))(t)
		} else {
			waitInPool(t, job, names, 1)
		}
	}
	turn := turnName.FindString(awaitText(t, sharedOutput(t, "lock ls bench/"), "-turn"))
	for _, name := range append(names, turn) {
		page := awaitText(t, consolePage(t, "lock?name="+url.QueryEscape(name)),
			`>5</b>Waiters.*<td>1<td>job-8<.*<td>2<td>job-9<.*<td>3<td>job-10<.*<td>4<td>job-11<.*<td>5<td>job-12<`)
		before, _, _ := strings.Cut(page, "Queue of a pool")
		if waiter := regexp.MustCompile(`job-([89]|1\d)`).FindString(before); waiter != "" {
			t.Errorf("%s shows %s as a holder", name, waiter)
		}
	}
	awaitText(t, consolePage(t, "locks?prefix=bench/"), `-turn</a>\s*<td class="muted">None: job-8 is the first waiter`+
		`[^\n]*\n[^\n]*warning">5<`)
	awaitText(t, consolePage(t, "lock?why=1&name="+url.QueryEscape(turn)), `id="why".*bench/10</a> <small>in a pool`)
}

func TestFreeNameShowsAPoolThatNeedsMoreNames(t *testing.T) {
	e2e.Lock(t, openOther(t), "half/1", time.Minute)
	waitInPool(t, openJob(t, "job"), poolOf("half/", 2), 2)
	for _, command := range []string{"show", "why"} {
		awaitText(t, sharedOutput(t, "lock "+command+" half/2"), `the first needs 2 names\n.*\n1 +job .*exit 66`)
	}
}

func TestPoolWhoseTurnTheViewerMayNotRead(t *testing.T) {
	c := &fixture.TenantCluster{Cluster: cluster.StartSecure(t, cluster.NodeSpec{
		Name: "n1", ExtraConfig: "auth: {superusers: [" + cluster.Admin + "]}\n",
	})}
	c.Apply(t, cluster.Admin, `
identities:
  - {name: ci, certificates: [ci], grants: [{prefix: "", verbs: [acquire]}]}
  - {name: monitor, certificates: [monitor], grants: [{prefix: "", verbs: [read]}]}
  - {name: viewer, certificates: [viewer], grants: [{prefix: b/, verbs: [read]}]}
`)
	names := []string{"a/1", "b/1"}
	e2e.Must(c.SDK(t, "ci", nil, time.Minute).LockAll(t.Context(), names))(t)
	waitInPool(t, c.SDK(t, "ci", nil, time.Minute), names, 1)

	awaitText(t, output(t, c.ClientEnv("monitor"), "lock why b/1"), "^b/1 has 1 waiter\n")
	env := c.ClientEnv("viewer")
	awaitText(t, output(t, env, "lock show b/1"), "^[^#]*exit 0")
	awaitText(t, output(t, env, "lock why b/1"), "^[^#]*other locks and in their pools are missing\nexit 0")
	awaitText(t, func() string {
		resp := e2e.Must(c.HTTPClient("viewer").Get(c.URL(c.HTTP, "/ui/lock?name=b/1")))(t)
		defer resp.Body.Close()
		return string(e2e.Must(io.ReadAll(resp.Body))(t))
	}, "No client waits for this lock in the strict tier, except perhaps in a pool that you may not read")
}

// Each job has one session, holds the name with its number, and then waits in a pool.
func TestDeadlocksOfPools(t *testing.T) {
	type wait struct {
		job, count int
		names      []int
	}
	for name, c := range map[string]struct {
		waits []wait
		want  string
	}{
		"nested": {[]wait{{1, 1, []int{1, 2}}, {2, 1, []int{1, 2}}}, "deadlock of 2 sessions"},
		// No lock has a waiter in these cases.
		"two-pools": {[]wait{{1, 1, []int{2, 3}}, {2, 1, []int{1, 3}}, {3, 1, []int{1, 2}}}, "deadlock of 2 sessions"},
		"own-names": {[]wait{{1, 2, []int{1, 4}}}, `suspected deadlock of 1 session \(job-1 waits for a lock that its`},

		"running-holder": {[]wait{{1, 1, []int{1, 2, 3}}, {2, 1, []int{1, 2, 3}}}, "no deadlocks found"},
		"shared-session": {[]wait{{1, 1, []int{2, 3}}, {1, 1, []int{2, 3}}}, "no deadlocks found"},
	} {
		t.Run(name, func(t *testing.T) {
			jobs := map[int]*mortise.Client{}
			for i := 1; i <= 3; i++ {
				jobs[i] = openJob(t, fmt.Sprint("job-", i))
				e2e.Lock(t, jobs[i], fmt.Sprint(name, "/", i), time.Minute)
			}
			var names []string
			for _, w := range c.waits {
				names = nil
				for _, i := range w.names {
					names = append(names, fmt.Sprint(name, "/", i))
				}
				waitInPool(t, jobs[w.job], names, w.count)
			}
			awaitText(t, sharedOutput(t, "lock show "+names[0]), "a pool of")
			time.Sleep(time.Second) // the default of --min-age
			deadlocks := sharedOutput(t, "lock deadlocks")
			if strings.HasPrefix(c.want, "no ") {
				e2e.RequireMatch(t, deadlocks(), "^"+c.want+"\nexit 0")
				return
			}
			out := awaitText(t, deadlocks, "^"+c.want+`.*to break it: [^#\n]*\n[^\n]*found 1 cycle.*exit 3`)
			lockCommand(t, 0, regexp.MustCompile(`to break it: mortise lock (.*)`).FindStringSubmatch(out)[1]+" --yes")
			awaitText(t, deadlocks, "^no deadlocks found")
		})
	}
}

// Two jobs each need two devices.
func TestNestedPoolsSuggestCount(t *testing.T) {
	const pool = " pair/1 pair/2 -- "
	ready := t.TempDir() + "/ready"
	var jobs []*cluster.Process
	for range 2 {
		p := startLockCommand(t, "run --any"+pool+"sh -c", "echo outer; until [ -e "+ready+" ]; do sleep 0.1; done; "+
			"exec "+cluster.Binary+" lock run --any"+pool+"sleep 600")
		p.WaitLog(t, "outer", time.Minute)
		jobs = append(jobs, p)
	}
	if err := os.WriteFile(ready, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, p := range jobs {
		p.WaitLog(t, `can deadlock, so take the names together with 'lock run --any --count 2'`, time.Minute)
	}
	for _, p := range jobs {
		p.Signal(syscall.SIGTERM)
	}
	for _, p := range jobs {
		requireExit(t, p, 143)
	}
	jobs = nil
	for range 2 {
		jobs = append(jobs, startLockCommand(t, "run --any --count 2"+pool+"printenv MORTISE_TOKENS"))
	}
	for _, p := range jobs {
		e2e.RequireMatch(t, requireExit(t, p, 0), `^\d+ pair/1\n\d+ pair/2\n$`)
	}
}

func TestCountTakesNamesTogether(t *testing.T) {
	c := openOther(t)
	const run = "run --any --count 2 some/1 some/2 some/3 "
	held := []*mortise.Grant{e2e.Lock(t, c, "some/1", time.Minute), e2e.Lock(t, c, "some/2", time.Minute)}
	_, errs := lockCommand(t, 75, run+"--try -- true")
	e2e.RequireMatch(t, errs, `fewer than 2 locks of the pool are free \(3 names\)`)

	p := startLockCommand(t, run+"--verbose -- sh -c", printAndBlock)
	p.WaitLog(t, `waiting for some/1 or 2 others \(2 together\): 0 ahead`, time.Minute)
	lockCommand(t, 0, "run --try some/3 -- true") // the waiting run holds no name
	e2e.Release(t, held[1])
	p.WaitLog(t, `\n\d+ some/2\n\d+ some/3\n\[\]\n`, time.Minute)
	lockCommand(t, 0, "release --force --reason test --yes some/3")
	e2e.RequireMatch(t, requireExit(t, p, 80), "lock some/3 was lost and the command stopped")
	e2e.Release(t, held[0])
	requireUnused(t, c, "some/")
}

func TestScriptReadsTheReservedName(t *testing.T) {
	names := poolOf("board/", 2)
	out, _ := lockCommand(t, 0, "reserve --for 1h -o json --any", names...)
	var got struct{ Handle, Name string }
	if err := json.Unmarshal([]byte(out), &got); err != nil || !slices.Contains(names, got.Name) {
		t.Fatalf("%v: %s", err, out)
	}
	claimed, _ := lockCommand(t, 0, "run --end-reservation --claim "+got.Handle+" -- printenv MORTISE_LOCK")
	e2e.RequireMatch(t, claimed, "^"+got.Name+"\n$")
}

func TestPoolOnOldServersNamesTheRemedy(t *testing.T) {
	const lastReleaseWithoutFindFree = "d9a368ad"
	tree := e2e.Must(exec.Command(e2e.Repository+"/ops/test/checkout.sh", lastReleaseWithoutFindFree).Output())(t)
	c := cluster.New(t)
	node := c.AddNodes(cluster.NodeSpecs(1)...)[0]
	node.Binary = strings.TrimSpace(string(tree)) + "/bin/mortise"
	c.Launch(node)
	c.Init()
	c.WaitReady(node)
	gateway := c.StartGateway("g1", cluster.FreeAddr(t))
	for endpoint, cause := range map[string]string{node.GRPC: "this gateway", gateway.GRPC: "a server of shard"} {
		env := []string{"MORTISE_ENDPOINTS=" + endpoint}
		for _, line := range []string{
			"run --any --timeout 30s a b -- true", "run --any --try a b -- true", "reserve --for 1h --any --try a b",
			"run --any --count 2 --timeout 30s a b -- true",
		} {
			e2e.RequireMatch(t, output(t, env, "lock "+line)(),
				"(?s)"+cause+".*try: upgrade all servers before the CLI.*exit 1$")
		}
		e2e.RequireMatch(t, output(t, env, "lock run --try a b -- true")(), "^exit 0$")
	}
}

func TestFullListsSayWhatMayBeMissing(t *testing.T) {
	names, job := poolOf("crowded/", 18), openJob(t, "job")
	e2e.Must(openOther(t).LockAll(t.Context(), names))(t)
	for _, name := range names[1:] {
		waitInPool(t, job, []string{names[0], name}, 1)
	}
	const notice = "ore pools wait for this lock"
	awaitText(t, sharedOutput(t, "lock show crowded/1"), `someone +\d+ +\S+ +16\+ .*`+notice)
	awaitText(t, sharedOutput(t, "lock why crowded/1"), "has at least 16 waiters.*"+notice)
	awaitText(t, sharedOutput(t, "lock why -o json crowded/1"), `"incomplete": true`)
	awaitText(t, consolePage(t, "lock?name=crowded/1"), notice)

	reader := openJob(t, "reader")
	for range 17 {
		e2e.Must(reader.RLock(t.Context(), "much-read"))(t)
	}
	session := regexp.MustCompile(`\b\w{32}\b`).FindString(sharedOutput(t, "lock show much-read")())
	awaitText(t, sharedOutput(t, "session show "+session), "the session may have more in much-read")
	awaitText(t, sharedOutput(t, "session show -o json "+session), `"truncated": true`)
	awaitText(t, consolePage(t, "sessions?id="+session), "may have more in.*much-read")
}
