package replay

import (
	"bytes"
	"compress/gzip"
	"encoding/gob"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// recording is the content of a file in testdata.
type recording struct {
	Version uint32
	// Known has the names that formats returned.
	Known []string
	Logs  []log
}

// log is a sequence of entries that follows a snapshot.
type log struct {
	Meta     bool
	Snapshot []byte
	Entries  []entry
}

type entry struct {
	Term uint64
	Data []byte
	// Outcome is the checksum of what the entry's machine returns for it.
	Outcome uint32
}

// eachRecording runs a subtest for each recording.
func eachRecording(t *testing.T, test func(*testing.T, recording)) {
	files, _ := filepath.Glob("testdata/data-*.gob.gz")      // fails only for a malformed pattern
	if len(files) <= max(2, placement.MaxClusterVersion-1) { // version 1 has two
		t.Fatalf("a recording is missing; testdata has %v", files)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			packed, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			data, err := gzip.NewReader(bytes.NewReader(packed))
			if err != nil {
				t.Fatal(err)
			}
			var r recording
			if err := gob.NewDecoder(data).Decode(&r); err != nil {
				t.Fatal(err)
			}
			test(t, r)
		})
	}
}

// machine applies the next entry, and describes its outcome: the hash that `mortise cluster verify` compares, and what
// clients are told. The description is part of the recordings' format.
type machine func(entry) (outcome string, err error)

func checksum(outcome string) uint32 { return crc32.ChecksumIEEE([]byte(outcome)) }

func (l log) restore() (machine, error) {
	if l.Meta {
		m, err := placement.Restore(bytes.NewReader(l.Snapshot))
		return func(e entry) (string, error) {
			r, err := m.Apply(m.Applied()+1, e.Term, e.Data)
			return fmt.Sprintf("hash %x, rejected %t", m.Hash(), r.Rejected != nil), err
		}, err
	}
	m, err := shard.Restore(bytes.NewReader(l.Snapshot))
	return func(e entry) (string, error) {
		var out shard.ApplyResult
		err := m.Apply(m.Applied()+1, e.Term, e.Data, &out)
		outcome := fmt.Sprintf("hash %x", m.Hash())
		for _, r := range out.Results {
			outcome += fmt.Sprintf("; status %d, state %d, token %d, reason %d, registration %d, epoch %d",
				r.Status, r.State, r.Token, r.Reason, r.Registration, r.Epoch)
		}
		for _, ev := range out.Events {
			outcome += fmt.Sprintf("; event %d of %q, token %d, reason %d, registration %d",
				ev.Kind, ev.Name, ev.Token, ev.Reason, ev.Registration)
		}
		return outcome, err
	}, err
}

// describe returns the commands of an entry.
func (l log) describe(e entry) string {
	if l.Meta {
		return fmt.Sprint(placement.DecodeCommand(e.Data))
	}
	b, err := shard.DecodeBatch(e.Data)
	return fmt.Sprintf("%+v %v", b.Commands, err)
}
