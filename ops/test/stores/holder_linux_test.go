//go:build system

package stores

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// A holder is a process of testdata/holder.py.
type holder struct {
	*cluster.Process
	t        *testing.T
	commands *json.Encoder
	stdout   *os.File
	replies  *json.Decoder
}

type command struct {
	Do      string   `json:"do"`
	Key     string   `json:"key"`
	Changes []string `json:"changes"` // for lock: each is "delete", or a text to append to the record
	Steps   int      `json:"steps"`   // for advance
	Fault   string   `json:"fault"`   // for the first step of advance: lose or delay
}

// The faults of a request. After either, the driver sees a broken connection.
const (
	lose  = "lose"  // the store executes the request, but its reply is lost
	delay = "delay" // the request arrives only with the command deliver
)

// toEnd is more steps than any holder takes.
const toEnd = 1000

// A reply has the progress of a holder under one grant, or the result of the command read.
type reply struct {
	Steps   int
	Updates []update // those that have ended
	Done    bool
	Lost    bool // the SDK reported that the lease had run out
	Record  string
}

// An update has the record that the program passed to change and the result, if it called change.
type update struct{ Read, Wrote, Error string }

func startHolder(t *testing.T, s store, name string) *holder {
	program := filepath.Join(t.TempDir(), "program.py")
	must(t, os.WriteFile(program, []byte(s.program), 0o600))
	cmd := pythonCommand(t, s.env, "testdata/holder.py", s.name, program)
	stdin, err := cmd.StdinPipe()
	must(t, err)
	stdout, childStdout, err := os.Pipe()
	must(t, err)
	defer childStdout.Close()
	t.Cleanup(func() { stdout.Close() })
	cmd.Stdout = childStdout
	return &holder{cluster.StartProcess(t, name, cmd), t, json.NewEncoder(stdin), stdout, json.NewDecoder(stdout)}
}

func (h *holder) send(c command) { must(h.t, h.commands.Encode(c)) }

func (h *holder) receive() (r reply) {
	must(h.t, h.stdout.SetReadDeadline(time.Now().Add(2*time.Minute)))
	must(h.t, h.replies.Decode(&r))
	return r
}

func (h *holder) call(c command) reply {
	h.send(c)
	return h.receive()
}

// lock acquires the lock of a record, and returns before the first request to the store.
func (h *holder) lock(key string, changes []string) {
	if h.call(command{Do: "lock", Key: key, Changes: changes}).Done {
		h.t.Fatalf("%s did not acquire %s", h.Name, key)
	}
}

func (h *holder) advance(key string, steps int) reply {
	return h.call(command{Do: "advance", Key: key, Steps: steps})
}

// inject takes one step with a fault.
func (h *holder) inject(key, fault string) reply {
	return h.call(command{Do: "advance", Key: key, Steps: 1, Fault: fault})
}
