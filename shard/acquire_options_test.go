package shard

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"testing"
)

// testOptions is the tests' own form of lockv1.HoldOptions. Durations are in ns.
type testOptions struct {
	lockDelay, minHold int64
	value              string
	key                uint64
	claim              Token
}

func (o testOptions) encode() Options {
	var b []byte
	for i, d := range []int64{o.lockDelay, o.minHold} {
		if d != 0 {
			b = binary.AppendUvarint(append(b, byte(i+1)<<3), uint64(d/millisecond))
		}
	}
	for i, n := range []uint64{o.key, uint64(o.claim)} {
		if n != 0 {
			b = binary.AppendUvarint(append(b, byte(i+4)<<3), n)
		}
	}
	if o.value != "" {
		b = appendText(b, 3, o.value)
	}
	return Options(b)
}

func appendText(b []byte, number int, text string) []byte {
	b = binary.AppendUvarint(b, uint64(number)<<3|wireBytes)
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

// decodeOptions is the inverse of encode. The reference models use it, so that they do not depend on Options.parse.
func decodeOptions(encoded Options) (o testOptions) {
	for b := []byte(encoded); len(b) > 0; {
		n, size := binary.Uvarint(b[1:])
		switch b[0] >> 3 {
		case 1:
			o.lockDelay = int64(n) * millisecond
		case 2:
			o.minHold = int64(n) * millisecond
		case 4:
			o.key = n
		case 5:
			o.claim = Token(n)
		default:
			o.value = string(b[1+size:])
			return o
		}
		b = b[1+size:]
	}
	return o
}

// withNextOption returns an acquire that also has an option of the next cluster version, with six bytes.
func withNextOption(reg Registration, next int) Command {
	b := []byte(testOptions{lockDelay: 1e9, value: "v"}.encode())
	b = appendText(b, next, "team=a")
	return Command{
		Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive, Wait: 1e10,
		Options: Options(b),
	}
}

// TestNewOption declares an option as a later build would. Its entry in optionVersions must suffice to carry it through
// the log, a snapshot and a migration, in a hold and in a wait.
func TestNewOption(t *testing.T) {
	known := optionVersions
	defer func() { optionVersions = known }()
	optionVersions = append(slices.Clone(known), 2)

	p := newPair(t, Limits{})
	var c Command
	for session := range 2 {
		c = withNextOption(p.src.register(session), len(known))
		p.src.do(c)
	}
	if got := c.ClusterVersion(); got != 2 {
		t.Errorf("got cluster version %d, want 2", got)
	}
	expect := func(event string, r *rig, acquires int) {
		t.Helper()
		if hs := r.m.Describe("x").Holders; len(hs) != 1 || hs[0].Options != c.Options {
			t.Fatalf("after %s: got holders %+v, want one with options %q", event, hs, c.Options)
		}
		if got, want := r.m.TotalUsage().ValueBytes, acquires*len("v"+"team=a"); got != want {
			t.Fatalf("after %s: got %d bytes of values, want %d", event, got, want)
		}
	}
	expect("the grant", p.src, 2)
	p.src.reload(t)
	expect("a snapshot", p.src, 2)
	h := Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, h)
	p.transfer(1, 1)
	p.activate(1, 1)
	expect("a migration", p.dst, 2)
	p.dst.do(Command{Kind: KindForceRelease, Name: "x"})
	expect("the grant to the waiter", p.dst, 1)
}

// An unknown option may have an effect that this build would omit.
func TestUnknownOptionStopsReplica(t *testing.T) {
	r := newRig(t)
	c := withNextOption(r.register(1), len(optionVersions))
	if got := c.ClusterVersion(); got != unknownVersion {
		t.Errorf("a leader may propose the acquire in cluster version %d", got)
	}
	hash, b := r.m.Hash(), Batch{Commands: []Command{c}}
	if err := r.m.Apply(r.m.Applied()+1, 1, b.AppendTo(nil), &r.out); !errors.Is(err, ErrBadBatch) {
		t.Errorf("got %v, want ErrBadBatch", err)
	}
	if r.m.Hash() != hash {
		t.Error("the entry changed the state")
	}
}

// A replica can also meet an unknown option without the acquire's log entry.
func TestUnknownOptionInSnapshotOrSpan(t *testing.T) {
	known := optionVersions
	defer func() { optionVersions = known }()
	for _, waits := range []bool{false, true} {
		optionVersions = append(slices.Clone(known), 2)
		p := newPair(t, Limits{})
		if waits {
			holder := withNextOption(p.src.register(0), len(known))
			holder.Options = ""
			p.src.do(holder)
		}
		p.src.do(withNextOption(p.src.register(1), len(known)))
		p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
		p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]})
		snapshot, x := encodeSnapshot(t, p.src.m), p.src.m.Export(1, 1)
		c, _ := x.Next(1 << 30)
		x.Close()
		b := Batch{Commands: []Command{*c}}

		optionVersions = known
		if _, err := Restore(bytes.NewReader(snapshot)); !errors.Is(err, ErrNewerFormat) || errors.Is(err, ErrCorrupt) {
			t.Errorf("snapshot, waits=%t: got %v, want ErrNewerFormat", waits, err)
		}
		if _, err := DecodeBatch(b.AppendTo(nil)); !errors.Is(err, ErrBadBatch) {
			t.Errorf("span, waits=%t: got %v, want ErrBadBatch", waits, err)
		}
	}
}

func TestInvalidOptions(t *testing.T) {
	r := newRig(t)
	c := Command{Kind: KindAcquire, Registration: r.register(1), Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive}
	for name, o := range map[string]Options{
		"truncated":         testOptions{value: "value"}.encode()[:3],
		"too large":         testOptions{value: strings.Repeat("x", MaxOptions)}.encode(),
		"long lock-delay":   testOptions{lockDelay: MaxLockDelay + millisecond}.encode(),
		"long minimum hold": testOptions{minHold: MaxMinHold + millisecond}.encode(),
		"overflowing":       testOptions{lockDelay: -millisecond}.encode(),
	} {
		c.Options = o
		if res := r.do(c); res.Status != StatusInvalid {
			t.Errorf("%s: got %+v, want StatusInvalid", name, res)
		}
	}
}
