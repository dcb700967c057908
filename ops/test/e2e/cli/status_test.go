//go:build system

package cli

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestStatusIsTruthful checks the CLI and the metrics after admin writes, with one node down, and without any quorum.
func TestStatusIsTruthful(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	n1 := c.Servers[0]
	o := e2e.Admin{T: t, Endpoints: []string{n1.GRPC}}
	cli := func(line string) func() string {
		return func() string {
			out, err := o.Try(line)
			return fmt.Sprintln(out, err)
		}
	}
	metrics := func() string {
		_, body, err := cluster.Get(n1.HTTP, "/metrics")
		return fmt.Sprintln(body, err)
	}
	await := func(read func() string, pattern string) (out string) {
		t.Helper()
		cluster.Eventually(t, time.Minute, pattern, func() error {
			if out = read(); !regexp.MustCompile(pattern).MatchString(out) {
				return fmt.Errorf("got %s", out)
			}
			return nil
		})
		return out
	}
	o.Do("cluster status --wait 1m", "healthy")

	client := e2e.Open(t, "client", time.Minute, n1.GRPC)
	e2e.Release(t, e2e.Lock(t, client, "busy", time.Minute))
	await(cli("hot names"), "busy")
	o.Do("shard isolate busy --yes --wait 2m", "")
	e2e.Release(t, e2e.Lock(t, client, "busy", time.Minute))
	isolated := len(c.Status().Map.Shards) - 1
	if out := await(cli("hot names"), fmt.Sprintf("busy +strict +%d ", isolated)); strings.Count(out, "busy") != 1 {
		t.Errorf("the isolated name is listed more than once:\n%s", out)
	}
	if err := client.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	o.Do("shard balance pause --yes --reason test", "")
	await(cli("cluster status"), "healthy; the balancer is paused")

	c.Kill(c.Servers[2])
	await(cli("cluster status"), "serving; 1 of 3 nodes.*shards are under-replicated")
	await(cli("shard show 1"), c.Servers[2].Name+" .* down")
	await(cli("cluster status"), c.Servers[2].Name+" +down ")
	await(metrics, "(?s)\nmortise_cluster_balancer_paused 1\n.*\nmortise_cluster_state 2\n")

	c.Kill(c.Servers[1])
	for line, want := range map[string]string{
		"cluster status":                 "exit status 69.*shards have no ",
		"hot names --request-timeout 1s": "the meta shard has no leader",
		"shard map":                      "SHARD",
	} {
		if out := await(cli(line), want); strings.Contains(out, "locks are served") {
			t.Errorf("mortise %s without any quorum: %s", line, out)
		}
	}
	await(metrics, fmt.Sprintf("\nmortise_cluster_shards_unavailable %d\n", isolated+1))
	await(metrics, "\nmortise_cluster_unavailable_seconds_total [1-9]")
}
