//go:build system

package adapters

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	jobPeriod  = 6 * time.Second // divides a minute, as a cron expression requires
	jobAtLeast = 2 * time.Second
)

// jobRun is one run of the job of ScheduledApplication.
type jobRun struct {
	instance             *cluster.Process
	period, start, token int64 // start is in Unix milliseconds
}

// jobRuns returns the runs so far, by token.
func jobRuns(t *testing.T, instances []*cluster.Process) (runs []jobRun) {
	for _, p := range instances {
		for line := range strings.Lines(read(t, p.Log)) {
			r := jobRun{instance: p}
			if _, err := fmt.Sscanf(line, "run %d %d %d\n", &r.period, &r.start, &r.token); err == nil {
				runs = append(runs, r)
			}
		}
	}
	slices.SortFunc(runs, func(a, b jobRun) int { return cmp.Compare(a.token, b.token) })
	return runs
}

// TestSpringBoot runs a ShedLock job on three instances, kills one during its run, and then kills the lock's leader.
func TestSpringBoot(t *testing.T) {
	build(t)
	c := cluster.Start(t, 3)
	var urls []string
	for _, s := range c.Servers {
		urls = append(urls, c.URL(s.HTTP, ""))
	}
	properties := write(t, c.Dir, "application.properties", fmt.Sprintf(
		"mortise.http-endpoints=%s\nmortise.ttl=4s\njob.seconds=%.0f\njob.at-least=%v\n",
		strings.Join(urls, ","), jobPeriod.Seconds(), jobAtLeast))
	command := java(append(classPath(t, "spring-boot"), path(t, "sdk/java/spring-boot/target/test-classes")),
		"example.ScheduledApplication", "--spring.config.location="+properties)
	var instances []*cluster.Process
	for i := range 3 {
		instances = append(instances, start(t, fmt.Sprint("instance-", i), nil, command))
	}
	for _, p := range instances {
		p.WaitLog(t, "ready\n", stepTimeout)
	}
	// awaitRuns waits for two more consecutive periods with a run, and returns during the second.
	awaitRuns := func() (last jobRun) {
		before := len(jobRuns(t, instances))
		cluster.Eventually(t, stepTimeout, "runs in consecutive periods", func() error {
			runs := jobRuns(t, instances)[before:]
			if n := len(runs); n >= 2 && runs[n-1].period == runs[n-2].period+1 {
				last = runs[n-1]
				return nil
			}
			return errors.New("none yet")
		})
		return last
	}

	first := awaitRuns()
	first.instance.Kill()
	d, err := lockv1.NewLockServiceClient(c.Dial(c.GRPC)).Describe(t.Context(),
		&lockv1.DescribeRequest{Name: "shedlock/job"})
	if err != nil {
		t.Fatal(err)
	}
	awaitRuns()
	var leader *cluster.Server
	cluster.Eventually(t, stepTimeout, "a leader", func() error {
		if leader = c.Leaders()[d.Shard]; leader == nil {
			return errors.New("none")
		}
		return nil
	})
	c.Kill(leader)
	last := awaitRuns()

	// On a starved machine, an instance that starts later than lockAtLeastFor may run again, and skip the next period.
	runs := slices.DeleteFunc(jobRuns(t, instances), func(r jobRun) bool { return r.period < first.period-1 })
	periods := map[int64]bool{runs[0].period: true}
	for i, r := range runs[1:] {
		periods[r.period] = true
		previous := runs[i]
		if earliest := previous.period*jobPeriod.Milliseconds() + jobAtLeast.Milliseconds()*97/100; r.start < earliest {
			t.Errorf("%s ran the job at %d, within lockAtLeastFor of the run by %s in period %d", r.instance.Name,
				r.start, previous.instance.Name, previous.period)
		}
	}
	t.Logf("figure: %d runs in %d of %d periods", len(runs), len(periods), last.period-runs[0].period+1)
}
