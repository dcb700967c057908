//go:build system

package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/netns"
)

const (
	cuts, cutInterval = 4, 5 * time.Second
	// reloadingNginx is the file around the documented part. Without the timeout, old workers would keep their
	// connections, and a reload would not affect the clients.
	reloadingNginx = "daemon off; pid nginx.pid; error_log stderr notice; worker_shutdown_timeout 1s; events {} " +
		"http { access_log off; %s }"
)

// TestCuts ends the connections of busy clients in the ways that routine operations do.
func TestCuts(t *testing.T) {
	install(t)
	var running sync.WaitGroup
	for name, run := range map[string]func(*world){
		"proxy": cuttingProxy, "nginx-reloads": nginxReloads, "rolling-restart": rollingRestart,
	} {
		running.Go(func() { t.Run(name, func(t *testing.T) { run(startTenants(t, proxiedNodes, 1)) }) })
	}
	running.Wait()
}

// requireUndisturbed starts a client of each SDK that holds a lock, waits for another and runs pairs. A disturbance,
// which must last for over a TTL, may cost them no hold, queue position or call, and may leave no other hold.
func (w *world) requireUndisturbed(endpoints func(language) []string, disturb func()) {
	t, observer := w.T, &subject{w: w, log: w.log}
	_, blocker := w.startLeader(golang, "queue", w.Endpoints())
	var (
		clients       []*process
		held, waiting []*acquire
	)
	for i, l := range languages {
		p, leadership := w.startLeader(l, "leader/"+l.name, endpoints(l))
		clients, held = append(clients, p), append(held, leadership)
		waiting = append(waiting, p.start(command{Name: "queue", TimeoutMS: noLimitMS, Signal: true}))
		observer.await(t, "queue", 1, i+1)
	}
	last := blocker.p.start(command{Name: "queue", TimeoutMS: noLimitMS, Signal: true})
	observer.await(t, "queue", 1, len(waiting)+1)

	stopPairs := startPairs(t, 100*time.Millisecond, clients...)
	disturb()
	t.Logf("figure: %d clients completed %d pairs", len(clients), stopPairs())
	blocker.unlock(t)
	for _, a := range append(waiting, last) { // a client that has lost its position blocks this loop
		a.granted(t).unlock(t)
	}
	w.WaitHolds(t, len(held))
	for _, a := range held {
		a.unlock(t)
		a.p.stop()
	}
}

// direct returns the addresses of all gateways.
func (w *world) direct(l language) []string { return l.addresses(w.Servers...) }

func cuttingProxy(w *world) {
	balancers := map[string]*proxy{}
	for _, l := range languages {
		balancers[l.name] = startBalancer(w.T, w.direct(l))
	}
	w.requireUndisturbed(func(l language) []string { return balancers[l.name].endpoints }, func() {
		for range cuts {
			for name, balancer := range balancers {
				if balancer.cut() == 0 {
					w.T.Errorf("%s had no connection", name)
				}
			}
			time.Sleep(cutInterval)
		}
	})
}

func nginxReloads(w *world) {
	t := w.T
	netns.SkipUnlessRoot(t) // nginx creates its temporary directories in /var
	requireTools(t, nginx)
	grpcAddr, httpAddr := cluster.FreeAddr(t), cluster.FreeAddr(t)
	file := w.writeFile("nginx.conf", fmt.Sprintf(reloadingNginx, documentedNginx.config(w, w.Dir, grpcAddr, httpAddr)))
	master := cluster.StartProcess(t, "nginx", exec.Command(nginx, "-p", w.Dir, "-e", "stderr", "-c", file))
	t.Cleanup(func() {
		master.Signal(syscall.SIGTERM) // SIGKILL would leave its workers running
		master.Wait(t, stepTimeout)
	})
	endpoints := func(l language) []string {
		if l.grpc {
			return []string{grpcAddr}
		}
		return []string{httpAddr + documentedNginx.pathPrefix}
	}
	w.requireUndisturbed(endpoints, func() {
		for range cuts {
			master.Signal(syscall.SIGHUP)
			time.Sleep(cutInterval)
		}
		if log, _ := os.ReadFile(master.Log); strings.Count(string(log), "exited with code 0") < cuts {
			t.Error("a reload has not replaced the worker")
		}
	})
}

func rollingRestart(w *world) {
	w.requireUndisturbed(w.direct, func() {
		for _, s := range w.Servers {
			w.Signal(syscall.SIGTERM, s)
			if status := s.Proc.Wait(w.T, stepTimeout); status != 0 {
				w.T.Errorf("%s exited with status %d", s.Name, status)
			}
			w.Restart(s)
			w.WaitCaughtUp(stepTimeout)
		}
		time.Sleep(linkTTL)
	})
}
