//go:build system

package chaos

import (
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
)

// fault is a reversible failure. Faults of the same group would interfere, so at most one per group is
// active.
type fault struct {
	name, group string
	do          func(w *world) (undo func(), ok bool) // ok is false if the fault does not apply now
}

func pick[T any](w *world, of []T) T { return of[w.rng.IntN(len(of))] }

// longFaults has the longest duration of the groups whose faults must last until the cluster has adapted. They run in
// addition to the others.
var longFaults = map[string]time.Duration{"link": 20 * time.Second, "space": 20 * time.Second, "size": time.Minute}

// onLink applies a fault to the link between two random nodes.
func onLink(f func(a, b *host) func()) func(w *world) (func(), bool) {
	return func(w *world) (func(), bool) {
		order := w.rng.Perm(len(w.servers))
		return f(w.servers[order[0]].host, w.servers[order[1]].host), true
	}
}

// onNode applies a fault to a random node, unless that node is down.
func onNode(f func(w *world, s *server) func()) func(w *world) (func(), bool) {
	return func(w *world) (func(), bool) {
		s := pick(w, w.servers)
		if !s.Proc.Running() {
			return nil, false
		}
		return f(w, s), true
	}
}

var faults = []fault{
	{"kill a node", "node", onNode(func(w *world, s *server) func() {
		s.Proc.Kill()
		return func() { w.launch(s) }
	})},
	{"kill all nodes", "node", func(w *world) (func(), bool) {
		for _, s := range w.servers {
			s.Proc.Kill()
		}
		return func() { w.launch(w.servers...) }, true
	}},
	{"pause a node", "node", onNode(func(w *world, s *server) func() {
		s.Proc.Signal(syscall.SIGSTOP)
		return func() { s.Proc.Signal(syscall.SIGCONT) }
	})},
	{"stop a node gracefully", "node", onNode(func(w *world, s *server) func() {
		p := s.Proc
		p.Signal(syscall.SIGTERM)
		return func() {
			p.Signal(syscall.SIGINT) // the node may still wait for the end of other faults
			select {
			case <-p.Done:
			case <-time.After(30 * time.Second):
				w.t.Errorf("%s did not stop within 30 s of SIGINT", s.Name)
				p.Kill()
			}
			w.launch(s)
		}
	})},
	{"unplug a node", "node", onNode(func(w *world, s *server) func() { return s.host.unplug() })},
	{"drop packets from a node", "node", onNode(func(w *world, s *server) func() { return s.host.dropOutbound() })},
	{"drop packets to a node", "node", onNode(func(w *world, s *server) func() { return s.host.dropInbound() })},
	{"cut a link", "link", onLink(func(a, b *host) func() {
		one, other := a.dropTo(b), b.dropTo(a)
		return func() { one(); other() }
	})},
	{"cut a link one way", "link", onLink((*host).dropTo)},
	{"shrink the cluster", "size", func(w *world) (func(), bool) {
		var lost []*server
		for _, i := range w.rng.Perm(len(w.servers))[:max(0, min(2, len(w.servers)-3))] {
			lost = append(lost, w.servers[i])
			w.servers[i].removed = true
			w.servers[i].Proc.Kill()
		}
		return func() {
			for _, s := range lost {
				s.removed = false
			}
			w.launch(lost...)
		}, len(lost) > 0
	}},
	{"nearly fill a disk", "space", onNode(func(_ *world, s *server) func() { return s.fillDisk(100 << 20) })},
	{"fill a disk", "disk", onNode(func(w *world, s *server) func() {
		free := s.fillDisk(0)
		return func() {
			free()
			// A node exits when it cannot write its log, so restart it as a supervisor would. If it exits
			// later, injectFaults restarts it at the end.
			w.launch(s)
		}
	})},
	{"unplug clients", "clients", func(w *world) (func(), bool) { return pick(w, w.clientHosts).unplug(), true }},
	{"drop packets from clients", "clients", func(w *world) (func(), bool) {
		return pick(w, w.clientHosts).dropOutbound(), true
	}},
	{"drop packets to clients", "clients", func(w *world) (func(), bool) {
		return pick(w, w.clientHosts).dropInbound(), true
	}},
	{"pause clients", "clients", func(w *world) (func(), bool) {
		c := pick(w, w.clients)
		w.log.Record(history.Event{At: now(), Kind: history.Paused, Client: c.index, Node: -1})
		c.proc.Signal(syscall.SIGSTOP)
		return func() {
			c.proc.Signal(syscall.SIGCONT)
			w.log.Record(history.Event{At: now(), Kind: history.Resumed, Client: c.index, Node: -1})
		}, true
	}},
	{"kill clients", "clients", func(w *world) (func(), bool) {
		i := w.rng.IntN(len(w.clients))
		c := w.clients[i]
		c.kill()
		return func() { w.clients[i] = w.startClient(c.host, clientSpec{Sessions: 3}) }, true
	}},
	{"kill paused clients", "clients", func(w *world) (func(), bool) {
		i := w.rng.IntN(len(w.clients))
		c := w.clients[i]
		w.log.Record(history.Event{At: now(), Kind: history.Paused, Client: c.index, Node: -1})
		c.proc.Signal(syscall.SIGSTOP)
		return func() {
			c.kill()
			w.log.Record(history.Event{At: now(), Kind: history.Resumed, Client: c.index, Node: -1})
			w.clients[i] = w.startClient(c.host, clientSpec{Sessions: 3})
		}, true
	}},
	{"starve the CPU", "cpu", func(w *world) (func(), bool) {
		var hogs []*cluster.Process
		for range 3 {
			hogs = append(hogs, cluster.StartProcess(w.t, "CPU hog", exec.Command("sh", "-c", "while :; do :; done")))
		}
		return func() {
			for _, p := range hogs {
				p.Kill()
			}
		}, true
	}},
	{"transfer leaders", "leaders", func(w *world) (func(), bool) {
		to := pick(w, w.servers)
		for range 4 {
			// Failures are expected while another fault is active.
			_, _ = w.cli(pick(w, w.servers).GRPC, "shard", "transfer-leader",
				fmt.Sprint(1+w.rng.IntN(lockShards)), "--to", to.Name, "--yes")
		}
		return func() {}, true
	}},
}

// injectFaults injects random faults, at most two short ones at a time, for the duration d. Then it heals them all.
func (w *world) injectFaults(d time.Duration) {
	type activeFault struct {
		group string
		until time.Time
		undo  func()
	}
	var open []activeFault
	heal := func(all bool) {
		open = slices.DeleteFunc(open, func(b activeFault) bool {
			if !all && time.Now().Before(b.until) {
				return false
			}
			b.undo()
			return true
		})
	}
	for end := time.Now().Add(d); time.Now().Before(end); <-time.After(100 * time.Millisecond) {
		heal(false)
		short := 0
		for _, b := range open {
			if longFaults[b.group] == 0 {
				short++
			}
		}
		if short >= 2 || w.rng.IntN(8) > 0 {
			continue
		}
		f := pick(w, faults)
		if slices.ContainsFunc(open, func(b activeFault) bool { return b.group == f.group }) {
			continue
		}
		undo, ok := f.do(w)
		if !ok {
			continue
		}
		w.faults[f.name]++
		w.t.Logf("%s", f.name)
		w.log.Record(history.Event{At: now(), Kind: history.Fault, Client: -1, Node: -1, Note: f.name})
		lasts := time.Duration(500+w.rng.IntN(6500)) * time.Millisecond
		if most := longFaults[f.group]; most != 0 {
			lasts = most - time.Duration(w.rng.Int64N(int64(most/2)))
		}
		open = append(open, activeFault{f.group, time.Now().Add(lasts), undo})
	}
	heal(true)
	pauseFor(time.Second)
	w.launch(w.servers...) // restarts the nodes that exited because of a fault
}
