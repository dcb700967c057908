//go:build system

package replay

import (
	"bytes"
	"compress/gzip"
	"encoding/gob"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

var baselines = flag.Bool("baselines", false, "add the recording of this build's cluster version")

// These bound the size of a recording.
const (
	maxSnapshotBytes = 16 << 10
	maxEntryBytes    = 16 << 10
	maxLogEntries    = 400
	// maxBytesPerTest keeps the randomized tests from displacing the others.
	maxBytesPerTest = 256 << 10
)

// tracer replaces the method Apply of a state machine. It writes each entry to a file, preceded by a snapshot if the
// machine is new, or if a test has changed the machine by other means.
const tracer = `package PACKAGE

import ("bytes"; "encoding/json"; "os"; "sync")

var (
	traceMu sync.Mutex
	traceFile, _ = os.Create(os.Getenv("TRACE"))
	traces = map[*Machine]*trace{}
	lastTrace int
)

type trace struct{ id int; hash uint64; skip bool }

func (m *Machine) traced(term uint64, data []byte, apply func() error) {
	traceMu.Lock()
	defer traceMu.Unlock()
	tr := traces[m]
	if tr != nil && tr.skip {
		apply()
		return
	}
	var snapshot bytes.Buffer
	if tr == nil || tr.hash != m.Hash() {
		s := m.Snapshot()
		s.WriteTo(&snapshot)
		s.Close()
		lastTrace++
		tr = &trace{id: lastTrace}
		traces[m] = tr
	}
	err := apply()
	if tr.skip = err != nil || snapshot.Len() > MAX_SNAPSHOT || len(data) > MAX_ENTRY; !tr.skip {
		tr.hash = m.Hash()
		json.NewEncoder(traceFile).Encode(map[string]any{
			"Log": tr.id, "Snapshot": snapshot.Bytes(), "Term": term, "Data": data,
		})
	}
}
`

// tracedApply has the functions that call the tracer, by package. Many tests of the map use only Preview.
var tracedApply = map[string]string{
	"shard": `func (m *Machine) Apply(index, term uint64, data []byte, out *ApplyResult) (err error) {
		m.traced(term, data, func() error { err = m.untraced(index, term, data, out); return err })
		return err
	}`,
	"placement": `func (m *Machine) Apply(index, term uint64, data []byte) (r Result, err error) {
		m.traced(term, data, func() error { r, err = m.untraced(index, term, data); return err })
		return r, err
	}

	func Preview(m *placementv1.Map, c Command) (*placementv1.Map, error) {
		if data, err := EncodeCommand(c); err == nil && Validate(m) == nil {
			(&Machine{m: m}).Apply(1, 1, data)
		}
		return untracedPreview(m, c)
	}`,
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// buildTraced returns the test binary of a package, in which the state machine of the package machine is traced.
func buildTraced(t *testing.T, pkg, machine string) string {
	dir, source := t.TempDir(), must(filepath.Abs("../../../"+machine))
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		must(0, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	rename := strings.NewReplacer(") Apply(", ") untraced(", " Preview(", " untracedPreview(")
	original := string(must(os.ReadFile(source + "/machine.go")))
	overlay := must(json.Marshal(map[string]any{"Replace": map[string]string{
		source + "/machine.go": write("machine.go", rename.Replace(original)+tracedApply[machine]),
		source + "/tracer.go": write("tracer.go", strings.NewReplacer("PACKAGE", machine,
			"MAX_SNAPSHOT", fmt.Sprint(maxSnapshotBytes), "MAX_ENTRY", fmt.Sprint(maxEntryBytes),
		).Replace(tracer)),
	}}))
	binary := filepath.Join(dir, "test")
	build := exec.Command("go", "test", "-c", "-vet=off", "-o", binary, "-overlay", write("overlay", string(overlay)),
		"../../../"+pkg)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return binary
}

// trace runs each test of a package, and returns the logs that it has applied to one of the state machines.
func trace(t *testing.T, pkg, machine string) (logs []log) {
	binary, file := buildTraced(t, pkg, machine), filepath.Join(t.TempDir(), "trace")
	run := func(args ...string) []byte {
		cmd := exec.Command(binary, append(args, "-test.short", "-test.timeout=20s")...)
		cmd.Dir, cmd.Env = "../../../"+pkg, append(os.Environ(), "TRACE="+file, "RAPID_SEED=1")
		out, _ := cmd.Output() // tests of time and memory fail because of the tracer, but their entries are valid
		return out
	}
	for _, test := range strings.Fields(string(run("-test.list=^Test"))) {
		run("-test.run=^" + test + "$")
		logs = append(logs, readTrace(must(os.ReadFile(file)), machine == "placement")...)
	}
	return logs
}

// readTrace returns the first logs of a trace, without repetitions and with this build's outcomes.
func readTrace(trace []byte, meta bool) (logs []log) {
	byID := make(map[int]*log)
	for lines := json.NewDecoder(bytes.NewReader(trace)); ; {
		var line struct {
			Log      int
			Snapshot []byte
			entry
		}
		if lines.Decode(&line) != nil { // a timeout can cut the last line
			break
		}
		if byID[line.Log] == nil {
			byID[line.Log] = &log{Meta: meta, Snapshot: line.Snapshot}
		}
		if l := byID[line.Log]; len(l.Entries) < maxLogEntries {
			l.Entries = append(l.Entries, line.entry)
		}
	}
	size, seen := 0, make(map[string]bool)
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		l := *byID[id]
		key := fmt.Sprint(l)
		if size > maxBytesPerTest || seen[key] || l.setOutcomes() != nil { // tests also build invalid states
			continue
		}
		seen[key], size = true, size+len(l.Snapshot)
		for _, e := range l.Entries {
			size += len(e.Data)
		}
		logs = append(logs, l)
	}
	return logs
}

func (l log) setOutcomes() error {
	apply, err := l.restore()
	for i := 0; err == nil && i < len(l.Entries); i++ {
		var outcome string
		outcome, err = apply(l.Entries[i])
		l.Entries[i].Outcome = checksum(outcome)
	}
	return err
}

// membershipLogs returns logs in which nodes join, leave and return at random. The unit tests have few such sequences.
func membershipLogs() (logs []log) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		node := func(n int) *placementv1.Node {
			return &placementv1.Node{
				Name: fmt.Sprint("n", n), Address: fmt.Sprintf("n%d:1", n), JoinNonce: uint64(n),
				Region: []string{"eu", "eu", "eu", "us"}[random.IntN(4)], Zone: fmt.Sprint("z", random.IntN(3)),
			}
		}
		nodes := make([]*placementv1.Node, 3+random.IntN(6))
		for i := range nodes {
			nodes[i] = node(i + 1)
		}
		m, err := placement.InitialMap(strings.Repeat("a", 32), nodes, 1, []int{0, 3, 5}[random.IntN(3)])
		if err != nil { // a region has two nodes
			continue
		}
		l := log{Meta: true, Snapshot: must(placement.NewMachine(m, 0)).Snapshot().Bytes()}
		for i := range 30 {
			n := node(1 + random.IntN(12))
			commands := []placement.Command{
				&placementv1.AddNodeCommand{Node: n},
				&placementv1.RemoveNodeCommand{Node: n.JoinNonce, Absent: true},
				&placementv1.RemoveNodeCommand{Node: n.JoinNonce, Absent: random.IntN(2) == 0},
				&placementv1.UpdateNodeCommand{Node: n.JoinNonce},
				&placementv1.SetNodeStateRequest{Node: n.JoinNonce, State: placementv1.NodeState(1 + random.IntN(3))},
				&placementv1.ClearSurplusCommand{Region: n.Region, Surplus: 1},
			}
			data := must(placement.EncodeCommand(commands[random.IntN(len(commands))]))
			l.Entries = append(l.Entries, entry{Term: uint64(1 + i/10), Data: data})
		}
		must(0, l.setOutcomes())
		logs = append(logs, l)
	}
	return logs
}

// TestRecord requires the recording of every cluster version that a later version has replaced. With -baselines, it
// adds the recording of the newest version.
func TestRecord(t *testing.T) {
	fileOf := func(version uint32) string { return fmt.Sprintf("testdata/data-%d.gob.gz", version) }
	for v := uint32(1); v < placement.MaxClusterVersion; v++ {
		if _, err := os.Stat(fileOf(v)); err != nil {
			t.Error(err)
		}
	}
	file := fileOf(placement.MaxClusterVersion)
	if _, err := os.Stat(file); err == nil || !*baselines {
		return
	}
	r := recording{Version: placement.MaxClusterVersion, Logs: slices.Concat(
		trace(t, "shard", "shard"), trace(t, "placement", "placement"), trace(t, "placement/driver", "placement"),
		trace(t, "placement/driver/executor", "placement"), trace(t, "placement/driver/planner", "placement"),
		membershipLogs(),
	)}
	r.Known = slices.Sorted(maps.Keys(formats(r.samples())))
	var packed bytes.Buffer
	w := must(gzip.NewWriterLevel(&packed, gzip.BestCompression))
	failed := errors.Join(gob.NewEncoder(w).Encode(r), w.Close())
	if err := errors.Join(failed, os.WriteFile(file, packed.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}
