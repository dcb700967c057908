//go:build system

package api

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMinHoldCLI runs a short job three times with --min-hold, and once more after a forced release.
func TestMinHoldCLI(t *testing.T) {
	dev := e2e.Shared.Use(t)
	cli := func(args, wantOut, wantErr string, wantStatus int) {
		t.Helper()
		out, errs, status := cluster.CLI(t, dev.Env(), strings.Fields(args)...)
		if status != wantStatus || !strings.Contains(out, wantOut) || !strings.Contains(errs, wantErr) ||
			wantOut+wantErr == "" && out+errs != "" {
			t.Errorf("%s: status %d, output %q, errors %q", args, status, out, errs)
		}
	}
	const job = "lock run --try --min-hold 10m -E 0 cron/job -- echo ran"
	cli(job, "ran", "", 0)
	cli(job, "", "", 0)
	cli(job, "", "", 0)
	cli("lock run --try cron/job -- true", "", "minimum hold", 75)
	cli("lock show cron/job", "(minimum hold: ", "", 0)
	cli("lock release --force --yes --reason rerun cron/job", "", "minimum hold of cron/job has ended", 0)
	cli(job, "ran", "", 0)
	cli("lock release --force --yes --reason done cron/job", "", "has ended", 0)
	cli("lock run --value here cron/job -- "+cluster.Binary+" lock show cron/job", `"here"`, "", 0)

	s := dev.Session(t, "trainer")
	permit := e2e.Object{"session_id": s, "name": "cron/pool", "mode": "counted", "limit": 1}
	grantHTTP(t, dev.HTTP, permit)
	cli("lock set-limit --reason more cron/pool 2", "", "limit of cron/pool from 1 to 2; 1 permit in use", 0)
	grantHTTP(t, dev.HTTP, permit)
	_, o := e2e.Call(t, dev.HTTP, "SetLimit", e2e.Object{"name": "cron/pool", "limit": 1, "reason": "less"})
	if o.Number(t, "previous_limit") != 2 || o.Number(t, "permits_held") != 2 {
		t.Errorf("SetLimit: %v", o)
	}
	_, o = e2e.Call(t, dev.HTTP, "SetLimit", e2e.Object{"name": "cron/pool", "remove": true, "reason": "done"})
	if o["previous"] == nil || o["current"] != nil {
		t.Errorf("SetLimit with remove: %v", o)
	}
	e2e.Call(t, dev.HTTP, "CloseSession", e2e.Object{"session_id": s})
}

// TestValueAndBlockingDescribeHTTP checks the JSON fields of values and blocking Describes, and their rejections.
func TestValueAndBlockingDescribeHTTP(t *testing.T) {
	dev := e2e.Shared.Use(t)
	s, value := dev.Session(t, "valued"), strings.Repeat("é", 512)
	free := e2e.Describe(t, dev.HTTP, "valued/x").Text(t, "version")
	blocking := "Describe?name=valued/x&version=" + free + "&wait_ms="
	started := time.Now()
	_, o := e2e.Call(t, dev.HTTP, blocking+"200", nil)
	if o["version"] != free || time.Since(started) < 200*time.Millisecond {
		t.Errorf("without a change, after %v: %v", time.Since(started), o)
	}
	grantHTTP(t, dev.HTTP, e2e.Object{"session_id": s, "name": "valued/x", "value": value})
	if _, o := e2e.Call(t, dev.HTTP, blocking+"30000", nil); o["version"] == free || o["value"] != value {
		t.Errorf("after a change: %v", o)
	}
	if _, o := e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": s, "name": "valued/x"}); o["value"] != value {
		t.Errorf("rejection: %v", o)
	}
	for _, tc := range []struct {
		method, field string
		body          any
	}{
		{"Acquire", "value", e2e.Object{"session_id": s, "name": "n", "value": value + "x"}},
		{"Acquire", "value", e2e.Object{"name": "n", "tier": "fast", "value": "v"}},
		{"Acquire", "min_hold_ms", e2e.Object{"name": "n", "tier": "fast", "min_hold_ms": 1}},
		{"Acquire", "min_hold_ms", e2e.Object{"session_id": s, "name": "n", "min_hold_ms": 604_800_001}},
		{"Acquire", "min_hold_ms", e2e.Object{"session_id": s, "name": "n", "mode": "shared", "min_hold_ms": 1}},
		{"Describe?name=n&wait_ms=1", "version", nil},
		{blocking + "30001", "wait_ms", nil},
		{blocking + "1&tier=fast", "wait_ms", nil},
		{"SetLimit", "limit", e2e.Object{"name": "n", "reason": "test"}},
		{"SetLimit", "limit", e2e.Object{"name": "n", "limit": -1, "reason": "test"}},
		{"SetLimit", "limit", e2e.Object{"name": "n", "limit": 1<<20 + 1, "reason": "test"}},
		{"SetLimit", "limit", e2e.Object{"name": "n", "limit": 1, "remove": true, "reason": "test"}},
		{"SetLimit", "name", e2e.Object{"name": "n/*/x", "limit": 1, "reason": "test"}},
		{"SetLimit", "reason", e2e.Object{"name": "n", "limit": 1}},
	} {
		code, o := e2e.Call(t, dev.HTTP, tc.method, tc.body)
		if e, _ := o["error"].(map[string]any); code != http.StatusBadRequest || e["field"] != tc.field {
			t.Errorf("%s %v: %d %v, want an invalid %s", tc.method, tc.body, code, o, tc.field)
		}
	}
	e2e.Call(t, dev.HTTP, "CloseSession", e2e.Object{"session_id": s})
}

// TestListSDK acquires more than a page of locks at once. With their long names and values, they also need more than
// one frame.
func TestListSDK(t *testing.T) {
	dev, ctx := e2e.Shared.Use(t), e2e.Within(t, time.Minute)
	c := e2e.Open(t, "lister", time.Minute, dev.GRPC).In("listed")
	value, want := strings.Repeat("v", mortise.MaxValueBytes), make([]string, 1100)
	var wg sync.WaitGroup
	for i := range want {
		name := fmt.Sprintf("%0500d", i)
		want[i] = "listed/" + name
		wg.Go(func() {
			if _, err := c.Lock(ctx, name, mortise.WithValue(value)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	var got []string
	for info, err := range c.List(ctx, "") {
		if err != nil || len(info.Holders) != 1 || info.Holders[0].Value != "" {
			t.Fatalf("%v, %v", info, err)
		}
		got = append(got, info.Name)
	}
	if !slices.Equal(got, want) {
		t.Errorf("listed %d locks, want %d in order", len(got), len(want))
	}
	_, err := c.In("").TryLock(ctx, want[0])
	if held, ok := errors.AsType[*mortise.HeldError](err); !ok || held.Holder.Value != value {
		t.Errorf("TryLock: %v, want the holder's value", err)
	}
}
