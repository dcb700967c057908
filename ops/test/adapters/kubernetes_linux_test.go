//go:build system

package adapters

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// term is a period of leadership of a replica of sdk/k8slock/example, in Unix microseconds.
type term struct {
	replica     int
	token       int64
	first, last int64 // the first and the last step of its work
	stopped     int64 // when client-go ended it, or 0
}

// terms returns the terms so far, by token.
func terms(t *testing.T, replicas []*cluster.Process) []*term {
	byToken := map[int64]*term{}
	for i, p := range replicas {
		var current *term
		for line := range strings.Lines(read(t, p.Log)) {
			var at, token int64
			if _, err := fmt.Sscanf(line, "working %d %d\n", &at, &token); err == nil {
				current = cmp.Or(byToken[token], &term{replica: i, token: token, first: at})
				current.last, byToken[token] = at, current
			} else if _, err := fmt.Sscanf(line, "stopped %d\n", &at); err == nil && current != nil {
				current.stopped = cmp.Or(current.stopped, at)
			}
		}
	}
	return slices.SortedFunc(maps.Values(byToken), func(a, b *term) int { return cmp.Compare(a.token, b.token) })
}

// TestKubernetesElection runs client-go's election loop in three replicas. It freezes one leader, cuts the next off by
// freezing its only gateway, and interrupts the third.
func TestKubernetesElection(t *testing.T) {
	example := filepath.Join(t.TempDir(), "example")
	const unoptimized = "-gcflags=k8s.io/...=-N -l -dwarf=false" // client-go takes minutes to compile
	run(t, nil, "go", "-C", "sdk/k8slock", "build", "-buildvcs=false", unoptimized, "-o", example, "./example")
	run(t, nil, "go", "-C", "sdk/k8slock", "test", "-vet=off", unoptimized, ".")
	c := cluster.Start(t, 1)
	var (
		gateways []*cluster.Server
		replicas []*cluster.Process
	)
	for i := range 3 {
		g, name := c.StartGateway(fmt.Sprint("gateway-", i), cluster.FreeAddr(t)), fmt.Sprint("replica-", i)
		gateways = append(gateways, g)
		replicas = append(replicas, start(t, name, []string{"MORTISE_ENDPOINTS=" + g.GRPC}, []string{example, name}))
	}
	successor := func(previous *term) (next *term) {
		cluster.Eventually(t, stepTimeout, "a new leader", func() error {
			all := terms(t, replicas)
			if len(all) == 0 || all[len(all)-1].replica == previous.replica {
				return errors.New("none yet")
			}
			next = all[len(all)-1]
			return nil
		})
		return next
	}
	awaitStop := func(ended *term) {
		cluster.Eventually(t, stepTimeout, "client-go to end the term", func() error {
			if !slices.ContainsFunc(terms(t, replicas), func(x *term) bool {
				return x.token == ended.token && x.stopped != 0
			}) {
				return errors.New("not yet")
			}
			return nil
		})
	}

	frozen := successor(&term{replica: -1})
	replicas[frozen.replica].Signal(syscall.SIGSTOP)
	cut := successor(frozen)
	replicas[frozen.replica].Signal(syscall.SIGCONT)
	awaitStop(frozen)
	replicas[frozen.replica].WaitLog(t, fmt.Sprint("leader replica-", cut.replica), stepTimeout)

	c.Signal(syscall.SIGSTOP, gateways[cut.replica])
	interrupted := successor(cut)
	c.Signal(syscall.SIGCONT, gateways[cut.replica])
	awaitStop(cut)

	replicas[interrupted.replica].Signal(syscall.SIGINT)
	successor(interrupted)

	all := terms(t, replicas)
	for i, next := range all[1:] {
		previous := all[i]
		if previous.last >= next.first {
			t.Errorf("two leaders worked at once: %+v and %+v", previous, next)
		}
		// Unless its process pauses, client-go itself must end a term in time, without a check of the grant.
		if previous.token == cut.token {
			t.Logf("figure: client-go stopped the cut-off leader %d ms before the next began",
				(next.first-previous.stopped)/1000)
			if previous.stopped >= next.first {
				t.Errorf("client-go had two leaders: %+v and %+v", previous, next)
			}
		}
	}
}
