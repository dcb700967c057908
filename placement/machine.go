package placement

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Errors of Restore.
var (
	// ErrCorrupt means that the snapshot failed its checksum or validation.
	ErrCorrupt = errors.New("placement: snapshot is corrupt")
	// ErrNewerFormat means that a newer build wrote the snapshot.
	ErrNewerFormat = errors.New("placement: snapshot was written by a newer build")
)

// MaxSnapshotBytes is the size of the largest snapshot that Restore accepts.
const MaxSnapshotBytes = 64 << 20

const (
	snapshotMagic  = "MPLM"
	snapshotFormat = 1
	snapshotHead   = 4 + 1 + 8 + 4
	snapshotTail   = 8
)

// Machine is the meta shard's state machine. It is not safe for concurrent use, but the maps it returns are
// immutable and may be shared.
type Machine struct {
	applied uint64
	m       *placementv1.Map
}

// Result is the result of applying one entry.
type Result struct {
	// Map is the map after the entry. The pointer changes only if Changed is set.
	Map *placementv1.Map
	// Changed is set when the entry made a new generation.
	Changed bool
	// Rejected is a *RuleError if the command failed validation and had no effect.
	Rejected error
}

// NewMachine returns a machine with map m and the given applied index. It takes ownership of m.
func NewMachine(m *placementv1.Map, applied uint64) (*Machine, error) {
	if err := Validate(m); err != nil {
		return nil, err
	}
	return &Machine{applied: applied, m: m}, nil
}

// Map returns the current map, which must not be modified.
func (m *Machine) Map() *placementv1.Map { return m.m }

// Applied returns the index of the last applied entry.
func (m *Machine) Applied() uint64 { return m.applied }

// Apply applies the entry at index, which must be Applied()+1. Empty data is a no-op. An error is fatal for
// the replica.
func (m *Machine) Apply(index, term uint64, data []byte) (Result, error) {
	if index != m.applied+1 {
		return Result{}, fmt.Errorf("placement: entry %d of term %d does not follow applied index %d",
			index, term, m.applied)
	}
	if len(data) == 0 {
		m.applied = index
		return Result{Map: m.m}, nil
	}
	c, err := DecodeCommand(data)
	if err != nil {
		return Result{}, fmt.Errorf("placement: entry %d of term %d: %w", index, term, err)
	}
	next, err := change(m.m, c, c.Proposer == 0)
	if err := CheckVersion(next); err != nil {
		// Rejecting the upgrade instead would diverge from the replicas that support it.
		return Result{}, err
	}
	m.applied = index
	if err != nil || next == m.m {
		return Result{Map: m.m, Rejected: err}, nil
	}
	if c.Proposer != 0 {
		next.Lineage = extendLineage(next.Lineage, c.Proposer+term, next.Generation)
	}
	m.m = next
	return Result{Map: m.m, Changed: true}, nil
}

// Preview returns the map that applying c would produce, except for its lineage, or m itself if c is a no-op. It
// returns a *RuleError if c would be rejected.
func Preview(m *placementv1.Map, c Command) (*placementv1.Map, error) { return change(m, c, false) }

func change(m *placementv1.Map, c Command, withoutProposer bool) (*placementv1.Map, error) {
	next := edit(m)
	next.withoutProposer = withoutProposer
	changed, err := next.apply(c)
	if err != nil || !changed {
		return m, err
	}
	if err := checkTenantChanges(m, entryOf(c)); err != nil {
		return m, err
	}
	next.followPins()
	if !withoutProposer && !slices.Equal(m.Nodes, next.Nodes) {
		next.updateSurplus(m.Nodes)
	}
	next.Generation++
	next.recordChange(m, entryOf(c))
	next.markLimits(m)
	// Validate catches violations that the command did not check. It is deterministic, so all replicas reject
	// alike.
	if err := validate(next.Map, m); err != nil {
		return m, err
	}
	return next.Map, nil
}

// Hash returns a hash of the state. It is equal on replicas with the same applied index.
func (m *Machine) Hash() uint64 { return m.Snapshot().Hash() }

// Snapshot is the machine's state at one index. It may be written concurrently with Apply.
type Snapshot struct {
	applied uint64
	m       *placementv1.Map
}

// Snapshot returns the current state in constant time.
func (m *Machine) Snapshot() *Snapshot { return &Snapshot{m.applied, m.m} }

// Index returns the index of the last entry that the snapshot includes.
func (s *Snapshot) Index() uint64 { return s.applied }

// Hash returns the value of Machine.Hash at the snapshot's index.
func (s *Snapshot) Hash() uint64 {
	return xxhash.Sum64(append(binary.BigEndian.AppendUint64(nil, s.applied), marshal(s.m)...))
}

// Close is a no-op that gives Snapshot the same interface as a lock shard's snapshot.
func (s *Snapshot) Close() {}

// Bytes encodes the snapshot in the format given in the package comment.
func (s *Snapshot) Bytes() []byte {
	body := marshal(s.m)
	b := make([]byte, 0, snapshotHead+len(body)+snapshotTail)
	b = append(b, snapshotMagic...)
	b = append(b, snapshotFormat)
	b = binary.BigEndian.AppendUint64(b, s.applied)
	b = binary.BigEndian.AppendUint32(b, uint32(len(body)))
	b = append(b, body...)
	return binary.BigEndian.AppendUint64(b, xxhash.Sum64(b))
}

// WriteTo writes Bytes to w.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(s.Bytes())
	return int64(n), err
}

// Restore reads a snapshot until EOF. An error wraps ErrCorrupt, ErrNewerFormat or ErrIncompatible, or comes from r.
func Restore(r io.Reader) (*Machine, error) {
	b, err := io.ReadAll(io.LimitReader(r, MaxSnapshotBytes+1))
	if err != nil {
		return nil, err
	}
	corrupt := func(format string, args ...any) (*Machine, error) {
		return nil, fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
	}
	switch {
	case len(b) > MaxSnapshotBytes:
		return corrupt("more than %d bytes", MaxSnapshotBytes)
	case len(b) < snapshotHead+snapshotTail:
		return corrupt("truncated to %d bytes", len(b))
	case !bytes.HasPrefix(b, []byte(snapshotMagic)):
		return corrupt("missing magic %s", snapshotMagic)
	}
	content, sum := b[:len(b)-snapshotTail], binary.BigEndian.Uint64(b[len(b)-snapshotTail:])
	if xxhash.Sum64(content) != sum {
		return corrupt("checksum does not match")
	}
	if content[4] > snapshotFormat {
		return nil, fmt.Errorf("%w: format %d, this build supports %d", ErrNewerFormat, content[4], snapshotFormat)
	}
	if content[4] == 0 {
		return corrupt("format 0")
	}
	if n := binary.BigEndian.Uint32(content[13:]); int(n) != len(content)-snapshotHead {
		return corrupt("header declares a map of %d bytes, found %d", n, len(content)-snapshotHead)
	}
	m := new(placementv1.Map)
	if err := proto.Unmarshal(content[snapshotHead:], m); err != nil {
		return corrupt("%v", err)
	}
	if err := CheckVersion(m); err != nil {
		return nil, err
	}
	machine, err := NewMachine(m, binary.BigEndian.Uint64(content[5:]))
	if err != nil {
		return corrupt("%v", err)
	}
	return machine, nil
}

// marshal encodes a map deterministically.
func marshal(m *placementv1.Map) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		// Only invalid UTF-8 makes Marshal fail. Validate keeps it out of maps.
		panic(fmt.Sprintf("placement: marshal %T: %v", m, err))
	}
	return b
}
