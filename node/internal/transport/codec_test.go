package transport

import (
	"bytes"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

func message(typ raftpb.MessageType) *raftpb.Message {
	return &raftpb.Message{Type: &typ, To: new(uint64(7)), From: new(uint64(9)), Term: new(uint64(12)),
		LogTerm: new(uint64(11)),
		Index:   new(uint64(300)), Commit: new(uint64(299))}
}

func samples() []worker.RaftMessage {
	app := message(raftpb.MsgApp)
	for i := range 3 {
		app.Entries = append(app.Entries, &raftpb.Entry{Term: new(uint64(11 + i/2)), Index: new(uint64(301 + i)),
			Type: new(raftpb.EntryNormal), Data: bytes.Repeat([]byte{byte(i)}, i*100+1)})
	}
	rej := message(raftpb.MsgAppResp)
	rej.Reject, rej.RejectHint = new(true), new(uint64(44))
	beat := message(raftpb.MsgHeartbeat)
	beat.Context = []byte("12345678")
	vote := message(raftpb.MsgPreVote)
	vote.Vote = new(uint64(3))
	snap := message(raftpb.MsgSnap)
	snap.Snapshot = &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(5)), Term: new(uint64(2)),
		ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}, Learners: []uint64{9}}}}
	var all []worker.RaftMessage
	for i, m := range []*raftpb.Message{app, rej, beat, vote, snap, message(raftpb.MsgTimeoutNow)} {
		all = append(all, worker.RaftMessage{Shard: 1 << (5 * uint32(i)), Peer: 4, Msg: m})
	}
	return append(all, worker.RaftMessage{Peer: 4, Msg: message(raftpb.MsgHeartbeat), Beats: []worker.Beat{
		{Shard: 1, From: 2, To: 3, Term: 4, Commit: 5}, {Shard: 1<<32 - 1, From: 1 << 40, To: 7, Term: 1 << 63},
	}})
}

func TestCodecRoundTrip(t *testing.T) {
	want := samples()
	var b []byte
	for i := range want {
		b = appendMessage(b, &want[i])
	}
	got, err := decodeMessages(nil, b, 4)
	if err != nil || len(got) != len(want) {
		t.Fatalf("decoded %d messages with error %v, want all samples", len(got), err)
	}
	for i := range want {
		if got[i].Shard != want[i].Shard || got[i].Peer != want[i].Peer || !slices.Equal(got[i].Beats, want[i].Beats) {
			t.Errorf("message %d: envelope %v %v %v", i, got[i].Shard, got[i].Peer, got[i].Beats)
		}
		if !proto.Equal(got[i].Msg, want[i].Msg) {
			t.Errorf("message %d:\n got %v\nwant %v", i, got[i].Msg, want[i].Msg)
		}
	}
}

func TestTruncatedFramesAreRejected(t *testing.T) {
	for _, m := range samples() {
		b := appendMessage(nil, &m)
		for n := 1; n < len(b); n++ {
			if got, err := decodeMessages(nil, b[:n], 1); err == nil {
				t.Fatalf("%v truncated to %d of %d bytes decoded to %v, want an error", m.Msg.GetType(), n, len(b), got)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, m := range samples() {
		f.Add(appendMessage(nil, &m))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := decodeMessages(nil, b, 1)
		if err != nil {
			return
		}
		var again []byte
		for i := range got {
			again = appendMessage(again, &got[i])
		}
		more, err := decodeMessages(nil, again, 1)
		if err != nil || len(more) != len(got) {
			t.Fatalf("re-encoded messages failed to decode: %v", err)
		}
		for i := range got {
			if !proto.Equal(got[i].Msg, more[i].Msg) {
				t.Fatalf("message %d changed", i)
			}
		}
	})
}

// Decoded messages are up to 100 times larger than their encoding, so the frame size alone does not bound memory.
func TestDecodeBoundsAllocation(t *testing.T) {
	const size = 4 << 20
	encode := func(m *raftpb.Message) []byte { return appendMessage(nil, &worker.RaftMessage{Msg: m}) }
	fill := func(b []byte) []byte { return bytes.Repeat(b, size/len(b)) }
	appendOf := func(entries int) []byte {
		return encode(&raftpb.Message{Type: raftpb.MsgApp.Enum(), Entries: make([]*raftpb.Entry, entries)})
	}
	for name, frame := range map[string][]byte{
		"many entries":  appendOf(size / 3),
		"many appends":  fill(appendOf(1000)),
		"many messages": fill(encode(message(raftpb.MsgHeartbeat))),
		"many beats":    appendMessage(nil, &worker.RaftMessage{Beats: make([]worker.Beat, size/5)}),
		"many voters": encode(&raftpb.Message{Type: raftpb.MsgSnap.Enum(), Snapshot: &raftpb.Snapshot{
			Metadata: &raftpb.SnapshotMetadata{ConfState: &raftpb.ConfState{Voters: make([]uint64, size/2)}}}}),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := decodeMessages(nil, frame, 1)
		runtime.ReadMemStats(&after)
		if mib := (after.TotalAlloc - before.TotalAlloc) >> 20; err == nil || mib > 40 {
			t.Errorf("%s: allocated %d MiB, error %v", name, mib, err)
		}
	}
}

func TestLargestFramesDecode(t *testing.T) {
	beats := slices.Repeat([]worker.RaftMessage{{Msg: message(raftpb.MsgHeartbeat)}}, maxQueueBytes/messageCost)
	// The worker's log counts at least 32 bytes per entry towards raft's 1 MiB message limit.
	largest := worker.RaftMessage{Msg: &raftpb.Message{Entries: make([]*raftpb.Entry, 1<<20/32)}}
	for _, queue := range [][]worker.RaftMessage{
		beats, append(slices.Clone(beats[:maxFrameBytes/messageCost-1]), largest),
	} {
		frame, n := appendFrame(nil, queue)
		if got, err := decodeMessages(nil, frame, 1); err != nil || len(got) != n {
			t.Errorf("decoded %d of %d messages: %v", len(got), n, err)
		}
	}
}

// The codec would silently drop a field that a new raft version adds. If this test fails, encode the field or verify
// that it is never sent, then update the list. Message.responses is local to a node, and Snapshot.data is sent as a
// file.
func TestCodecCoversRaftFields(t *testing.T) {
	for m, want := range map[proto.Message]string{
		&raftpb.Message{}: "commit context entries from index logTerm reject rejectHint responses snapshot " +
			"term to type vote",
		&raftpb.Entry{}:            "Data Index Term Type",
		&raftpb.Snapshot{}:         "data metadata",
		&raftpb.SnapshotMetadata{}: "conf_state index term",
	} {
		fields := m.ProtoReflect().Descriptor().Fields()
		var got []string
		for i := range fields.Len() {
			got = append(got, string(fields.Get(i).Name()))
		}
		slices.Sort(got)
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%T has fields %v, want [%s]", m, got, want)
		}
	}
}

// BenchmarkCodec compares encoding and decoding one message with raftpb's protobuf marshalling.
func BenchmarkCodec(b *testing.B) {
	for _, m := range samples()[:3] {
		var (
			buf     []byte
			decoded []worker.RaftMessage
			err     error
		)
		b.Run(m.Msg.GetType().String()+"/custom", func(b *testing.B) {
			for b.Loop() {
				buf = appendMessage(buf[:0], &m)
				if decoded, err = decodeMessages(decoded[:0], buf, 1); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(m.Msg.GetType().String()+"/raftpb", func(b *testing.B) {
			for b.Loop() {
				buf, err = proto.MarshalOptions{}.MarshalAppend(buf[:0], m.Msg)
				if err := errors.Join(err, proto.Unmarshal(buf, new(raftpb.Message))); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
