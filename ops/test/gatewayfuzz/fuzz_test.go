package gatewayfuzz

import (
	"encoding/json"
	"flag"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// An action takes actionBytes bytes of an input. The seeds are short, so that inputs grow only as coverage requires.
const actionBytes, seedActions, maxActions = 3, 12, 48

var trace = flag.Bool("steps", false, "log the input and output of each step of the core")

func mustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

func FuzzGateway(f *testing.F) {
	for _, input := range append(randomInputs(8, seedActions), sessionInputs(4, seedActions)...) {
		f.Add(input)
	}
	f.Fuzz(func(t *testing.T, input []byte) { run(t, input[:min(len(input), maxActions*actionBytes)]) })
}

// TestRandomInputs runs long, fixed inputs, and checks that they reach the states of interest.
func TestRandomInputs(t *testing.T) {
	var steps, grants, rejections, migrations, earlyReplies, hints int
	results := map[renewalResult]int{}
	for i, input := range append(randomInputs(300, maxActions), sessionInputs(300, maxActions)...) {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			w := run(t, input)
			steps, grants, rejections = steps+w.steps, grants+w.grants, rejections+w.rejections
			migrations, earlyReplies, hints = migrations+int(w.migration.id), earlyReplies+w.earlyReplies, hints+w.hints
			for result, n := range w.results {
				results[result] += n
			}
		})
	}
	t.Logf("%d steps of the core, %d grants, %d rejected calls, %d migrations", steps, grants, rejections, migrations)
	t.Logf("%d replies with more, %d hints, renewals: %v", earlyReplies, hints, results)
	if min(grants, rejections, migrations, earlyReplies, hints) == 0 || len(results) != renewalResults {
		t.Error("the inputs no longer reach all of these")
	}
}

func randomInputs(n, actions int) [][]byte {
	r, inputs := rand.NewChaCha8([32]byte{}), make([][]byte, n)
	for i := range inputs {
		inputs[i] = make([]byte, actionBytes*actions)
		_, _ = r.Read(inputs[i]) // never fails
	}
	return inputs
}

// sessionInputs is like randomInputs, but has only one client of each transport, which renew instead of reading or
// using the fast tier. Their sessions then get enough actions for tags to change.
func sessionInputs(n, actions int) [][]byte {
	inputs := randomInputs(n, actions)
	for _, input := range inputs {
		for i := 0; i < len(input); i += actionBytes {
			x := arg(input[i])
			kind, client := x.take(32), []int{0, 5}[x.take(2)]
			if kind >= 15 && kind <= 17 {
				kind = 14
			}
			input[i] = byte(kind + 32*client)
		}
	}
	return inputs
}

// world is a gateway core, its nodes and its clients.
type world struct {
	t          *testing.T
	now        time.Duration
	core       *core.Core
	out        core.Output
	tokens     tokens
	nodes      []*node
	generation uint64 // of the placement map
	migration  migration

	clients  []*client
	streams  []*stream  // by ID
	calls    []*call    // by ID
	acquires []*acquire // by ID, from 1
	versions map[string]string
	endedAt  map[hold]int // the step since which a client knows of the end
	tags     []string     // all that any session has received
	results  map[renewalResult]int

	steps, grants, rejections, undelivered, earlyReplies, hints int
}

type call struct {
	c       *client
	stream  *stream // nil for a unary call
	request any
	sentAt  time.Duration
	step    int
	done    bool
	failure *lockv1.Failure
	then    func(response any, cl *call) // may be nil
}

func run(t *testing.T, input []byte) *world {
	w := &world{t: t, now: time.Second, generation: 1, clients: newClients(), versions: map[string]string{}}
	w.endedAt, w.results = map[hold]int{}, map[renewalResult]int{}
	w.migration = migration{w: w, owner: 1}
	w.core = core.New(core.Config{
		Tokens: &w.tokens, Random: rand.NewPCG(1, 2).Uint64,
		Limits: core.Limits{Sessions: 10, Ops: 4, Calls: 4},
	})
	w.nodes = []*node{newNode(w, 1), newNode(w, 2)}
	w.repair()
	for b := input; len(b) >= actionBytes; b = b[actionBytes:] {
		w.act(arg(b[0]) | arg(b[1])<<8 | arg(b[2])<<16)
		w.checkBounds()
	}
	w.finish()
	return w
}

// arg is the part of an action that is not decoded yet.
type arg uint32

// take decodes a number below n, which is a power of two.
func (x *arg) take(n int) int {
	v := int(*x) % n
	*x /= arg(n)
	return v
}

// quota decodes the middleware's verdict on a request.
func (x *arg) quota() *lockv1.Failure {
	if x.take(8) == 7 {
		return overQuota
	}
	return nil
}

func (w *world) act(x arg) {
	kind, c, deliver := x.take(32), w.clients[x.take(8)], x.take(2) == 0
	if kind >= 22 {
		w.actOnCluster(kind, x)
	} else if w.ready(c) {
		w.actAsClient(kind, c, x)
	}
	if deliver {
		w.deliver()
	}
}

func (w *world) actAsClient(kind int, c *client, x arg) {
	own := c.sess.acquires
	switch {
	case kind < 7 || kind < 13 && len(own) == 0:
		w.acquire(c, x)
	case kind < 9:
		w.sendAcquire(c, own[x.take(4)%len(own)], x.quota())
	case kind < 12:
		a := own[x.take(4)%len(own)]
		w.giveUp(c, a, x)
	case kind == 12:
		if a := own[x.take(4)%len(own)]; a.token != 0 {
			w.forceRelease(c, a, x)
		}
	case kind < 15:
		w.keepAlive(c, x)
	case kind < 17:
		w.read(c, x)
	case kind == 17:
		w.useFastTier(c, x)
	case kind == 18:
		w.endSession(c, x)
	default:
		w.disconnect(c, x)
	}
}

func (w *world) actOnCluster(kind int, x arg) {
	switch n := w.nodes[x.take(2)]; kind {
	case 22, 23, 24:
		w.wait([]time.Duration{30, 30, 300, 300, 1100, 2500, 4500, 35_000}[x.take(8)] * time.Millisecond)
	case 25:
		n.receive()
	case 26:
		if x.take(2) == 0 {
			n.disconnect()
		} else {
			n.full = !n.full
		}
	case 27:
		w.migration.messages = nil
		n.crash(x.take(2) == 1)
	case 28, 29:
		w.repair()
	default:
		for range 1 + x.take(4) {
			w.migration.advance(kind == 30)
		}
	}
}

// repair reconnects the nodes, updates the gateway's map, and delivers all frames.
func (w *world) repair() {
	w.sendMap()
	for _, n := range w.nodes {
		n.full = false
		n.connect()
	}
	w.deliver()
}

// step passes an input to the core, checks its output, and queues its frames for the nodes.
func (w *world) step(in core.Input) {
	w.steps++
	w.core.Step(&in, w.now, &w.out)
	if *trace {
		w.t.Logf("%v: input %s\noutput %s", w.now, mustJSON(in), mustJSON(w.out))
	}
	var dropped []*node
	for _, n := range w.nodes {
		for _, f := range w.out.Nodes {
			if f.Node == n.id {
				w.queue(n, f)
			}
		}
		for _, id := range w.out.DropNodes {
			if id == n.id {
				dropped = append(dropped, n)
			}
		}
	}
	for i := range w.out.Streams {
		w.checkFrame(&w.out.Streams[i])
	}
	for _, r := range w.out.Results {
		w.checkResult(w.calls[r.Call], r.Response, r.Failure)
	}
	w.out.Reset()
	for _, n := range dropped {
		n.disconnect()
	}
}

func (w *world) queue(n *node, f core.NodeSend) {
	for _, q := range f.Requests {
		w.checkRequest(q)
	}
	if n.full {
		w.core.Requeue(f.Requests, w.now)
	} else if n.outbox != nil {
		n.inbox = append(n.inbox, f)
	}
}

// start starts a call, on the client's stream if possible. then gets each response, or nil if the call fails.
func (w *world) start(c *client, in core.Input, then func(response any, cl *call)) {
	id := uint64(len(w.calls))
	cl := &call{c: c, request: in.Request, sentAt: w.now, step: w.steps + 1, then: then}
	w.calls = append(w.calls, cl)
	if call := streamCall(in.Request); call != nil && c.stream != nil {
		cl.stream, call.Id = c.stream, id
		w.send(c.stream, call, in.OverQuota)
		return
	}
	in.Kind, in.Call, in.Caller, in.Owner = core.CallStarted, core.CallID(id), c.caller, c.owner
	w.step(in)
}

// call is like start, but calls onSuccess, which may be nil, only with a response.
func (w *world) call(c *client, request any, onSuccess func(response any, cl *call)) {
	w.start(c, core.Input{Request: request}, func(response any, cl *call) {
		if response != nil && onSuccess != nil {
			onSuccess(response, cl)
		}
	})
}
