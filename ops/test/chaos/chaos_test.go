//go:build system

package chaos

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
)

const (
	sessionTTL = 3 * time.Second
	lockShards = 16
	// serveWithin limits the time from healing to a grant in every shard. freeWithin limits how long a dead
	// session's holds may outlast its TTL in a healthy cluster.
	serveWithin = 20 * time.Second
	freeWithin  = 10 * time.Second
)

// world is a running cluster with its clients.
type world struct {
	t           *testing.T
	rng         *rand.Rand
	net         *network
	cluster     *cluster.Cluster
	servers     []*server
	clients     []*clientProcess
	clientHosts []*host
	log         *history.Log
	store       string
	names       []string
	next        int // index of the next client process
	faults      map[string]int
}

// clientProcess is a running client process.
type clientProcess struct {
	w     *world
	index int
	host  *host
	proc  *cluster.Process
	in    interface{ Close() error }
	read  sync.WaitGroup
	// expiries holds, by call, the BeliefEnds event that each current grant gets at its lease deadline. The reader owns
	// it until read is done.
	expiries map[uint64]history.Event
}

func newWorld(t *testing.T, seed uint64) *world {
	t.Helper()
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 2)), net: newNetwork(t), log: &history.Log{},
		faults: map[string]int{},
		store:  filepath.Join(t.TempDir(), "store")}
	for i := range 14 {
		w.names = append(w.names, fmt.Sprintf("%c/chaos/%d", "xxxxsk"[i%6], i))
	}
	w.startServers()
	w.clientHosts = []*host{w.net.addHost("c1"), w.net.addHost("c2")}
	w.waitAvailable(30 * time.Second)
	if out, err := w.cli(w.servers[0].GRPC, "shard", "balance", "set", "--replace-after", "10s", "--yes"); err != nil {
		t.Fatal(err, out)
	}
	l, err := net.Listen("unix", w.store)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go (&store{seen: map[string]uint64{}, log: w.log}).serve(l)
	return w
}

// waitAvailable waits until every gateway reports that all nodes are up and all shards have a leader.
func (w *world) waitAvailable(within time.Duration) {
	w.t.Helper()
	cluster.Eventually(w.t, within, "all nodes and shards to be available", func() error {
		for _, s := range w.servers {
			st, err := w.clusterStatus(s.GRPC)
			if err != nil {
				return err
			}
			if len(st.NodesDown) > 0 || len(st.ShardsWithoutLeader) > 0 {
				return fmt.Errorf("%s reports: %s", s.Name, st.Summary)
			}
		}
		return nil
	})
}

// startClient starts a client process on a host and copies its events into the history.
func (w *world) startClient(h *host, o clientSpec) *clientProcess {
	w.t.Helper()
	o.Index, o.Endpoints, o.TTL, o.Names, o.Store = w.next, w.cluster.Endpoints(), sessionTTL, w.names, w.store
	o.TLS = w.cluster.ClientFiles("chaos")
	w.next++
	cmd := h.role("client")
	in, err := cmd.StdinPipe()
	if err != nil {
		w.t.Fatal(err)
	}
	out, to, err := os.Pipe()
	if err != nil {
		w.t.Fatal(err)
	}
	cmd.Stdout = to
	c := &clientProcess{
		w: w, index: o.Index, host: h, in: in, proc: cluster.StartProcess(w.t, fmt.Sprint("client ", o.Index), cmd),
		expiries: map[uint64]history.Event{},
	}
	to.Close()
	c.read.Go(func() {
		defer out.Close()
		lines := bufio.NewScanner(out)
		lines.Buffer(nil, 1<<20)
		for lines.Scan() {
			var r report
			if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
				return // the last line was truncated by SIGKILL
			}
			c.handle(r)
		}
	})
	w.net.must(json.NewEncoder(in).Encode(o))
	return c
}

func (c *clientProcess) handle(r report) {
	if r.Kind != 0 {
		c.w.log.Record(r.Event)
	}
	if r.Deadline != 0 {
		r.Kind, r.At = history.BeliefEnds, r.Deadline
		c.expiries[r.Call] = r.Event
	} else if r.Kind == history.BeliefEnds {
		delete(c.expiries, r.Call)
	}
}

// kill kills the process, and records the death of its sessions. Grants whose deadline has passed, as during a pause,
// end at that deadline, as they would if the client had survived to report it.
func (c *clientProcess) kill() {
	c.proc.Kill()
	c.read.Wait()
	log, at := c.w.log, now()
	for _, e := range c.expiries {
		if e.At < at {
			log.Record(e)
		}
	}
	for _, e := range log.Events() {
		if e.Kind == history.SessionOpened && e.Client == c.index {
			log.Record(history.Event{At: at, Kind: history.ClientDied, Client: c.index, Node: -1, Session: e.Session})
		}
	}
}

// stop makes the process close its sessions and waits for it to exit.
func (c *clientProcess) stop(within time.Duration) {
	c.in.Close()
	c.wait(within)
}

// wait waits until the process has exited and all its events are recorded.
func (c *clientProcess) wait(within time.Duration) {
	select {
	case <-c.proc.Done:
	case <-time.After(within):
		c.w.t.Errorf("client process %d did not exit in time", c.index)
		c.proc.Kill()
	}
	c.read.Wait()
}

// TestChaos injects faults for -duration and checks the history of the clients.
func TestChaos(t *testing.T) {
	seed := *seedFlag
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("replay: make test-system RUN=TestChaos ARGS='-seed %d -duration %v -tls=%v'", seed, *duration, *tlsFlag)
	w := newWorld(t, seed)
	for i := range 4 {
		w.clients = append(w.clients, w.startClient(w.clientHosts[i%2], clientSpec{Sessions: 3}))
	}
	pauseFor(2 * time.Second)
	w.injectFaults(*duration)
	w.waitAvailable(60 * time.Second)
	w.log.Record(history.Event{At: now(), Kind: history.Healed, Client: -1, Node: -1})
	w.startClient(w.clientHosts[0], clientSpec{Canary: true, Shards: lockShards}).wait(time.Minute)
	// The liveness checks need a fault-free period longer than the TTL plus freeWithin.
	pauseFor(*tail)
	for _, c := range w.clients {
		c.stop(40 * time.Second)
	}
	pauseFor(sessionTTL + freeWithin)
	w.startClient(w.clientHosts[1], clientSpec{Canary: true}).wait(time.Minute)
	cluster.Eventually(t, 20*time.Second, "an empty cluster", func() error {
		st, err := w.clusterStatus(w.servers[0].GRPC)
		if err == nil && (st.Holds > 0 || st.Waits > 0) {
			err = fmt.Errorf("%d holds and %d waits are left", st.Holds, st.Waits)
		}
		return err
	})
	w.checkHistory()
	w.checkRepairs()
}

// checkRepairs requires that every shard has all its replicas again, and that a long run has exercised each repair.
func (w *world) checkRepairs() {
	cluster.Eventually(w.t, 2*time.Minute, "a healthy cluster", func() error {
		if out, err := w.cli(w.servers[0].GRPC, "cluster", "status", "--wait", "5s"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	for _, r := range []struct{ what, pattern string }{
		{"relayed links", "relaying through another node"},
		{"impaired nodes", "this node is impaired"},
		{"shards with three voters", `members changed.* voters="\[\d+ \d+ \d+\]" learners=\[\] outgoing_voters=\[\]`},
	} {
		n := w.countLogged(r.pattern)
		w.t.Logf("figure: %d %s", n, r.what)
		if n == 0 && *duration >= 10*time.Minute && *nodes > 3 {
			w.t.Errorf("there were no %s", r.what)
		}
	}
}

func pauseFor(d time.Duration) { pause(context.Background(), d) }

// checkHistory runs the checker, and requires enough activity for its result to be meaningful.
func (w *world) checkHistory() {
	w.t.Helper()
	events := w.log.Events()
	var stats checker.Stats
	o := checker.Options{ServeWithin: history.Time(serveWithin), FreeWithin: history.Time(freeWithin), Stats: &stats}
	for i := range uint32(lockShards) {
		o.Shards = append(o.Shards, i+1)
	}
	found := checker.Check(events, o)
	for _, v := range found {
		w.t.Error(v)
	}
	if len(found) > 0 {
		w.save(events)
	}
	rejected, unknown, served, kept := 0, 0, 0, 0
	waits := map[uint64]uint64{} // seq by call
	for _, e := range events {
		if e.Kind == history.Write && !e.Accepted {
			rejected++
		}
		switch e.Kind {
		case history.Waiting:
			waits[e.Call] = e.Seq
		case history.Served:
			served++
		}
		if e.Kind == history.Return && e.Outcome == history.OK && e.Seq != 0 && waits[e.Call] == e.Seq {
			kept++
		}
		if e.Kind == history.Return && e.Outcome == history.OutcomeUnknown {
			unknown++
		}
	}
	var done []string
	for _, f := range faults {
		done = append(done, fmt.Sprintf("%s %d", f.name, w.faults[f.name]))
	}
	w.t.Logf("figure: %v of faults: %d events, %d grants, %d beliefs, %d writes (%d rejected), %d describes, %d "+
		"waits (%d granted without requeueing), %d ambiguous results; faults: %s",
		*duration, len(events), stats.Grants, stats.Beliefs, stats.Writes, rejected, stats.Describes, len(waits), kept,
		unknown, strings.Join(done, ", "))
	if served < lockShards {
		w.t.Errorf("only %d of %d shards granted a lock after healing", served, lockShards)
	}
	if stats.Grants < 50 || stats.Describes < 20 || kept < 20 {
		w.t.Errorf("only %d grants, %d describes and %d grants after a wait were seen",
			stats.Grants, stats.Describes, kept)
	}
}

// save writes a history to a file, as JSON lines.
func (w *world) save(events []history.Event) {
	var f *os.File
	var err error
	if *keep != "" {
		f, err = os.Create(*keep)
	} else {
		f, err = os.CreateTemp("", "mortise-chaos-*.jsonl")
	}
	if err != nil {
		w.t.Error(err)
		return
	}
	defer f.Close()
	enc := json.NewEncoder(f)
	for i := range events {
		if err := enc.Encode(events[i]); err != nil {
			w.t.Error(err)
			return
		}
	}
	w.t.Logf("the history is in %s", f.Name())
}
