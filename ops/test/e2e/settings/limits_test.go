//go:build system

package settings

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	setLimit   = "lock set-limit --reason test "
	unsetLimit = "lock unset-limit --reason test "
)

func TestLimits(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := start(t)
	t.Run("OutlastsIdleLock", c.limitOutlastsIdleLock)
	t.Run("PausesIdleName", c.limitPausesIdleName)
	t.Run("QueuesCallers", c.limitQueuesCallers)
	t.Run("Rollout", c.limitRollout)
	t.Run("Permissions", c.limitPermissions)
	t.Run("ForceAndFile", c.forceAndFile)
	t.Run("Rollback", c.limitRollback)
	t.Run("DailyBound", c.dailyBound)
	t.Run("Import", c.limitImport) // stops the cluster
}

// counted returns a request for one permit, without a limit, in a new session.
func (c testCluster) counted(t *testing.T, name string) *lockv1.AcquireRequest {
	session := e2e.OpenUnarySession(t, c.Locks(root))
	return &lockv1.AcquireRequest{SessionId: session, Name: name, Mode: lockv1.Mode_MODE_COUNTED, Seq: 1}
}

// wantGrants checks that a free lock admits exactly n callers, which keep their permits.
func (c testCluster) wantGrants(t *testing.T, name string, n int) {
	t.Helper()
	for i := range n + 1 {
		if r := e2e.Must(c.Locks(root).Acquire(t.Context(), c.counted(t, name)))(t); r.Granted != (i < n) {
			t.Fatalf("acquire %d of %s under a limit of %d: %v", i+1, name, n, r)
		}
	}
}

// enqueue starts an acquire that must wait, and returns a function that awaits its grant.
func (c testCluster) enqueue(t *testing.T, name string) (awaitGrant func()) {
	t.Helper()
	q := c.counted(t, name)
	q.Poll, q.WaitMs = true, new(uint64(1))
	if r := e2e.Must(c.Locks(root).Acquire(t.Context(), q))(t); !r.Queued {
		t.Fatalf("the acquire of %s is not queued: %v", name, r)
	}
	return func() {
		t.Helper()
		q.WaitMs = new(uint64(10_000))
		if r := e2e.Must(c.Locks(root).Acquire(t.Context(), q))(t); !r.Granted {
			t.Fatalf("the waiter of %s was not admitted: %v", name, r)
		}
	}
}

func (c testCluster) limitOutlastsIdleLock(t *testing.T) {
	c.run(t, setLimit+"gpu 2", 0, "the limit of gpu is now 2; 0 permits in use")
	c.run(t, "lock run --permits 1/100 gpu -- true", 0, "")
	q := c.counted(t, "gpu")
	q.Permits, q.Limit = new(uint32(50)), new(uint32(100))
	if r, err := c.Locks(root).Acquire(t.Context(), q); reason.FromError(err) != reason.LimitMismatch {
		t.Errorf("50 permits under a limit of 2: %v, %v", r, err)
	}
	c.run(t, unsetLimit+"gpu", 0, "removed the limit 2 of gpu; no pattern covers it")
	c.run(t, unsetLimit+"gpu", 0, "has no limit of its own")
	c.run(t, "lock run --permits 50/100 gpu -- true", 0, "")
}

func (c testCluster) limitPausesIdleName(t *testing.T) {
	c.run(t, setLimit+"export/* 4", 0, "is now 4 for each name")
	c.run(t, setLimit+"export/acme 0", 0, "to resume, run: mortise lock unset-limit --reason TEXT export/acme")
	e2e.RequireMatch(t, c.stdout(t, "lock limits"), `export/acme +0 +none +paused`)
	awaitGrant := c.enqueue(t, "export/acme")
	c.wantGrants(t, "export/other", 4)
	c.run(t, unsetLimit+"export/acme", 0, "the limit 4 of export/* applies")
	awaitGrant()
}

func (c testCluster) limitQueuesCallers(t *testing.T) {
	c.run(t, setLimit+"api 1", 0, "")
	c.wantGrants(t, "api", 1)
	awaitGrant := c.enqueue(t, "api")
	c.run(t, setLimit+"api 2", 0, "changed the limit of api from 1 to 2; 2 permits in use")
	awaitGrant()
}

func (c testCluster) limitRollout(t *testing.T) {
	c.run(t, setLimit+"rollout 6", 0, "")
	c.run(t, "lock run --permits 1/6 rollout -- true", 0, "")
	for _, stated := range []uint32{4, 6, 4, 6, 4, 4} {
		q := c.counted(t, "rollout")
		q.Limit = &stated
		if r, err := c.Locks(root).Acquire(t.Context(), q); !r.GetGranted() {
			t.Fatalf("a caller with the limit %d: %v, %v", stated, r, err)
		}
	}
}

func (c testCluster) limitPermissions(t *testing.T) {
	c.CLIAs(t, "payouts", setLimit+"payouts/own/* 3", 0, "")
	for _, pattern := range []string{"payouts*", "*", "shared/x"} {
		c.CLIAs(t, "payouts", setLimit+pattern+" 3", 77, "does not have the verb")
		c.CLIAs(t, "payouts", unsetLimit+pattern, 77, "does not have the verb")
	}
	c.CLIAs(t, "monitoring", setLimit+"payouts/x 3", 77, "does not have the verb")
	c.run(t, "lock set-limit --reason "+strings.Repeat("é", 200)+" secret/* 1", 0, "")
	if out := c.CLIAs(t, "payouts", "lock limits -o json", 0, "payouts/own/*"); strings.Contains(out, "secret") {
		t.Errorf("a tenant sees the limits of other prefixes:\n%s", out)
	}
	c.CLIAs(t, "monitoring", "lock limits", 0, "secret/*")

	// The identity that has the verb is the actor, although the caller's sessions belong to its other identity.
	c.applyGroup(t, "aaa", "")
	c.applyGroup(t, "oncall", "  - {prefix: oncall/jobs/, verbs: [force]}")
	_, engineer := c.member(t, "aaa", "oncall")
	engineer(setLimit+"oncall/jobs/* 1", 0, "")
	if actor := c.history(t).Changes[0].Actor; actor != "oncall" {
		t.Errorf("the change has the actor %s", actor)
	}
}

func (c testCluster) forceAndFile(t *testing.T) {
	const limits = `limits: [{name: "payouts/jobs/*", limit: 2, outside: true}]`
	file := write(t, t.TempDir(), "jobs.yaml", "team: jobs\n"+limits)
	c.CLIAs(t, "payouts", setLimit+"payouts/jobs/a 9", 0, "")
	c.run(t, "team apply --dry-run "+file, 3, `+ limit "payouts/jobs/*": 2`)
	c.run(t, "team apply --yes "+file, 0, `the limit 9 of "payouts/jobs/a" will not apply`)
	c.wantGrants(t, "payouts/jobs/a", 2)
	e2e.RequireMatch(t, c.CLIAs(t, "payouts", "lock limits", 0, "team jobs"), `payouts/jobs/a +9 .* inactive`)
	e2e.RequireMatch(t, c.stdout(t, "team ls"), `jobs .* 1\n`)
	c.run(t, "team show jobs", 0, "limit: 2")
	for _, line := range []string{
		setLimit + "payouts/jobs/b 9", setLimit + "payouts/jobs/* 9", unsetLimit + "payouts/jobs/*",
	} {
		c.CLIAs(t, "payouts", line, 77, `the team jobs has the limit "payouts/jobs/*"`)
	}

	c.run(t, setLimit+"payouts/jobs/* 3", 0, "belongs to the team jobs")
	// The team still owns the limit, but its file has another value.
	e2e.RequireMatch(t, c.stdout(t, "lock limits"), `(?s)LIMIT +OWNER .*payouts/jobs/\* +3 +team jobs +active`)
	c.run(t, "lock show payouts/jobs/b", 66, "limit 3, from the setting payouts/jobs/*, which team jobs owns")
	c.run(t, "team apply --yes "+file, 0, "is in force")
	c.wantGrants(t, "payouts/jobs/b", 2)
	c.run(t, "team rm --yes jobs", 0, "will apply again")
	c.wantGrants(t, "payouts/jobs/a", 9-2)
}

func (c testCluster) limitRollback(t *testing.T) {
	c.run(t, setLimit+"undone 1", 0, "")
	good := c.history(t).Revision
	c.run(t, setLimit+"undone 0", 0, "to resume, run: mortise lock set-limit --reason TEXT undone 1")
	c.run(t, "settings history "+c.history(t).Revision, 0, `+ limit "undone": 0, paused`)
	awaitGrant := c.enqueue(t, "undone")
	c.run(t, "settings rollback --yes "+good, 0, "is in force")
	awaitGrant()
}

func (c testCluster) dailyBound(t *testing.T) {
	made, locks := 0, c.Locks("payouts")
	for _, change := range c.history(t).Changes {
		if change.Actor == "payouts" {
			made++
		}
	}
	var wg sync.WaitGroup
	var accepted atomic.Int32
	for worker := range uint32(10) {
		wg.Go(func() {
			for i := range uint32(21) {
				q := &lockv1.SetLimitRequest{Name: "payouts/busy*", Limit: new(100*worker + i + 2), Reason: "test"}
				if _, err := locks.SetLimit(t.Context(), q); err == nil {
					accepted.Add(1)
				} else if reason.FromError(err) != reason.AccessDenied {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if total := made + int(accepted.Load()); total != 200 {
		t.Errorf("concurrent callers have made %d changes", total)
	}
	c.CLIAs(t, "payouts", setLimit+"payouts/busy* 1", 77, "at most 200 changes")
	c.run(t, setLimit+"payouts/busy* 1", 0, "")
}

func (c testCluster) limitImport(t *testing.T) {
	c.run(t, setLimit+"kept/* 2", 0, "")
	export, dir := filepath.Join(t.TempDir(), "cluster.json"), t.TempDir()
	c.run(t, "team export "+dir, 0, "")
	if text := e2e.Must(os.ReadFile(dir + "/root.yaml"))(t); !strings.Contains(string(text), "kept/*") {
		t.Errorf("the admin's file lacks the limit:\n%s", text)
	}
	c.run(t, "team check "+dir, 0, "")
	c.run(t, "cluster export "+export, 0, "")
	want := c.stdout(t, "lock limits")
	c.Kill(c.Servers...)

	next := testCluster{fixture.LaunchTenantCluster(t)}
	next.Init("--shards", "1", "--from", export, "--longest-ttl", "1s")
	next.WaitReady(next.Servers...)
	if got := next.stdout(t, "lock limits"); got != want {
		t.Errorf("the new cluster has the limits:\n%s\nwant:\n%s", got, want)
	}
	next.wantGrants(t, "kept/a", 2)
}

// The meta shard survives the loss of a region with a single node, but the lock shard of that region does not.
func TestLimitWithUnreachableShard(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c, specs := cluster.New(t), cluster.NodeSpecs(4)
	for i := range specs {
		specs[i].Region = "eu"
	}
	specs[3].Region = "us"
	c.Launch(c.AddNodes(specs...)...)
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	run := func(line string, wantStatus int, want string) {
		t.Helper()
		out, errs, status := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + c.Servers[0].GRPC}, strings.Fields(line)...)
		if status != wantStatus || !strings.Contains(out+errs, want) {
			t.Fatalf("mortise %s: exit status %d, want %d and %q:\n%s%s", line, status, wantStatus, want, out, errs)
		}
	}
	run("pin set far/ us --yes --wait", 0, "")
	run(setLimit+"far/* 1", 0, "")
	c.Kill(c.Servers[3])

	const pending, brief = "the change is stored, but shard 2 has not confirmed it", " --request-timeout 5s"
	apply := "team apply --yes " + write(t, t.TempDir(), "far.yaml", "{team: far, limits: [{name: far/x, limit: 3}]}")
	for _, line := range []string{setLimit + "far/* 2", apply, apply} {
		run(line+brief, 69, pending)
	}
	run("quota set --yes prefix far/ --holds 9"+brief, 0, "")
	run(apply+brief, 0, "warning: "+pending)
	run("team rm --yes far"+brief, 69, pending)
	c.Restart(c.Servers[3])
	run(setLimit+"far/* 2 --request-timeout 30s", 0, "is now 2")
}
