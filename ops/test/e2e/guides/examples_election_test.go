//go:build system

package guides

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// One host is frozen across each scheduled time, and so tries a lock that the others have long released.
func TestCronExample(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	binary := buildExample(t, "./ops/examples/cron")
	var hosts []*cluster.Process
	for range 4 {
		hosts = append(hosts, startExample(t, nil, binary, "-every", "1s"))
	}
	runs := func() (names []string) {
		for _, p := range hosts {
			names = append(names, regexp.MustCompile(`running \S+`).FindAllString(cluster.Tail(p.Log, 1<<20), -1)...)
		}
		slices.Sort(names)
		return names
	}
	for round := range 5 {
		late, before := hosts[round%len(hosts)], len(runs())
		late.Signal(syscall.SIGSTOP)
		cluster.Eventually(t, time.Minute, "the next run", func() error {
			if len(runs()) == before {
				return fmt.Errorf("still %d runs", before)
			}
			return nil
		})
		time.Sleep(200 * time.Millisecond)
		late.Signal(syscall.SIGCONT)
		time.Sleep(200 * time.Millisecond)
	}
	if all := runs(); len(slices.Compact(slices.Clone(all))) != len(all) {
		t.Errorf("a run was repeated:\n%s", strings.Join(all, "\n"))
	}
}

func TestControllerExample(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	binary := buildExample(t, "./ops/examples/controller")
	// awaitToken waits until p leads, and returns its latest token.
	awaitToken := func(p *cluster.Process, after string) int64 {
		t.Helper()
		pattern := `(?s)` + after + `.*reconciling with token (\d+)`
		match := regexp.MustCompile(pattern).FindStringSubmatch(p.WaitLog(t, pattern, time.Minute))
		token, _ := strconv.ParseInt(match[1], 10, 64)
		return token
	}
	a := startExample(t, nil, binary, "-ttl", e2e.ShortTTL.String(), "-address", "a:1")
	first := awaitToken(a, "")
	b := startExample(t, nil, binary, "-ttl", e2e.ShortTTL.String(), "-address", "b:1")
	if log := b.WaitLog(t, "the leader is at a:1", time.Minute); strings.Contains(log, "reconciling") {
		t.Errorf("the follower reconciles:\n%s", log)
	}

	a.Signal(syscall.SIGSTOP)
	second := awaitToken(b, "")
	a.Signal(syscall.SIGCONT)
	a.WaitLog(t, "stepping down: mortise: lost", time.Minute)
	a.WaitLog(t, "the leader is at b:1", time.Minute)

	// The former leader campaigns again.
	b.Signal(syscall.SIGTERM)
	outputOf(t, b)
	if third := awaitToken(a, "stepping down"); first >= second || second >= third {
		t.Errorf("the terms have the tokens %d, %d and %d", first, second, third)
	}
}
