package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

const (
	snapIndex = 300
	// snapSize exceeds the pacer's burst and ends in a small chunk, so a fault at 99% fires while the pacer still
	// delays that chunk.
	snapSize = snapshotBurst + chunkSize + 12345
)

func fileName(s shard.ID) string { return fmt.Sprintf("%d-7-%d.snap", s, snapIndex) }

func pattern(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b) // never fails
	return b
}

// put writes a snapshot of a shard into a node's snapshot directory.
func put(t *testing.T, n *node, s shard.ID, size int) {
	t.Helper()
	w, err := n.dir.Create(fileName(s), s, snapIndex)
	if err != nil {
		t.Fatal(err)
	}
	// Small writes are buffered, which matters because a vfs.File may modify its argument.
	for p := range slices.Chunk(pattern(size), 32<<10) {
		if _, err := w.Write(p); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := w.Commit(); err != nil {
		t.Fatal(err)
	}
}

func snapshotOf(s shard.ID, to *node) worker.RaftMessage {
	m := message(raftpb.MsgSnap)
	m.Snapshot = &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(snapIndex)),
		Term:      new(uint64(11)),
		ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}}}}
	return worker.RaftMessage{Shard: s, Peer: to.id, Msg: m, SnapshotFile: fileName(s)}
}

// checkInstalled checks that a node installed exactly one intact snapshot of a shard.
func checkInstalled(t *testing.T, n *node, s shard.ID, size int) {
	t.Helper()
	var file string
	for _, m := range n.installs() {
		if m.Shard == s && file != "" {
			t.Errorf("shard %d was installed twice", s)
		} else if m.Shard == s {
			file = m.SnapshotFile
		}
	}
	if file == "" {
		t.Errorf("shard %d was not installed", s)
		return
	}
	r, err := n.dir.Open(file)
	if err != nil {
		t.Error(err)
		return
	}
	defer r.Close()
	if b, err := io.ReadAll(r); err != nil || !bytes.Equal(b, pattern(size)) {
		t.Errorf("%s has %d bytes, %v", file, len(b), err)
	}
}

// hookedFile calls its hook once, after a set number of bytes has been written.
type hookedFile struct {
	File
	left int
	hook func()
}

func (w *hookedFile) Write(b []byte) (int, error) {
	n, err := w.File.Write(b)
	w.left -= n
	if w.left <= 0 && w.hook != nil {
		w.hook()
		w.hook = nil
	}
	return n, err
}

// corruptingReader flips a bit at a set offset.
type corruptingReader struct {
	io.ReadCloser
	at int
}

func (s *corruptingReader) Read(b []byte) (int, error) {
	n, err := s.ReadCloser.Read(b)
	if s.at >= 0 && s.at < n {
		b[s.at] ^= 0x40
	}
	s.at -= n
	return n, err
}

// failingReader fails after a set number of bytes.
type failingReader struct {
	io.ReadCloser
	left int
}

var errDisk = errors.New("injected read error")

func (s *failingReader) Read(b []byte) (int, error) {
	if s.left <= 0 {
		return 0, errDisk
	}
	n, err := s.ReadCloser.Read(b[:min(len(b), s.left)])
	s.left -= n
	return n, err
}

// An interrupted snapshot leaves no file at the receiver, is reported once to the sender, and succeeds on
// retry.
func TestInterruptedSnapshot(t *testing.T) {
	after := func(b *node, at int, then func()) {
		b.wrap = func(f File) File { return &hookedFile{f, at, then} }
	}
	faults := map[string]func(net *network, a, b *node, at int) (repair func()){
		"connection cut": func(net *network, a, b *node, at int) func() {
			net.mu.Lock()
			defer net.mu.Unlock()
			net.fault = func(to string, l *faultyConn) { l.cutAfter = int64(at) }
			return func() { net.mu.Lock(); defer net.mu.Unlock(); net.fault = nil }
		},
		"receiver unreachable": func(net *network, a, b *node, at int) func() {
			after(b, at, func() { net.set(b.addr, blackhole) })
			return func() { net.set(b.addr, reachable) }
		},
		"sender dies": func(net *network, a, b *node, at int) func() {
			after(b, at, func() { go a.stop() })
			return func() { a.start(); a.peer(b) }
		},
		"receiver dies": func(net *network, a, b *node, at int) func() {
			after(b, at, func() { go b.stop() })
			return func() { b.start(); b.peer(a) }
		},
		"content corrupted": func(net *network, a, b *node, at int) func() {
			a.read = func(r io.ReadCloser) io.ReadCloser { return &corruptingReader{r, at} }
			return func() { a.read = nil }
		},
		"sender can't read": func(net *network, a, b *node, at int) func() {
			a.read = func(r io.ReadCloser) io.ReadCloser { return &failingReader{r, at} }
			return func() { a.read = nil }
		},
		"receiver can't write": func(net *network, a, b *node, at int) func() {
			b.wrap = func(f File) File { return &fullDisk{f, at} }
			return func() {}
		},
		"receiver stops reading": func(net *network, a, b *node, at int) func() {
			release := make(chan struct{})
			after(b, at, func() { <-release })
			return func() { close(release) }
		},
		"restore fails": func(net *network, a, b *node, at int) func() {
			b.install = func(m worker.RaftMessage) error {
				return errors.Join(errors.New("injected restore error"), b.dir.Remove(m.SnapshotFile))
			}
			return func() { b.install = nil }
		},
	}
	for name, fault := range faults {
		for _, percent := range []int{10, 50, 99} {
			size := snapSize
			if name == "receiver stops reading" {
				if percent == 99 {
					continue // the remainder fits in the flow-control windows, so the sender does not stall
				}
				size = 12 << 20 // exceeds the flow-control windows
			}
			t.Run(fmt.Sprintf("%s at %d%%", name, percent), func(t *testing.T) {
				inBubble(t, func(t *testing.T, net *network, a, b *node) {
					put(t, a, 1, size)
					pair(a, b)
					repair := fault(net, a, b, size*percent/100)
					a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
					settle(40 * time.Second)
					sent := a.sentSnapshots()
					if len(sent) != 1 || sent[0].Err == nil {
						t.Fatalf("got results %v, want one error", sent)
					}
					if want := (worker.SnapshotSent{Shard: 1, Replica: 7, Err: sent[0].Err}); sent[0] != want {
						t.Errorf("got %+v, want shard 1, replica 7", sent[0])
					}
					t.Log(sent[0].Err)
					b.wrap = nil
					repair()
					settle(3 * time.Second)
					if got := b.list(); len(got) != 0 {
						t.Errorf("left behind: %v", got)
					}
					if got := b.installs(); len(got) != 0 {
						t.Errorf("installed: %v", got)
					}
					a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
					settle(10 * time.Second)
					if sent := a.sentSnapshots(); len(sent) != 2 || sent[1].Err != nil {
						t.Fatalf("retry got %v, want success", sent[1:])
					}
					checkInstalled(t, b, 1, size)
					if got := b.list(); len(got) != 1 {
						t.Errorf("receiver has files %v, want one", got)
					}
					exchange(t, a, b)
				})
			})
		}
	}
}

// fullDisk is a disk that fills up.
type fullDisk struct {
	File
	left int
}

func (f *fullDisk) Write(b []byte) (int, error) {
	f.left -= len(b)
	if f.left < 0 {
		return 0, errors.New("no space left on device")
	}
	return f.File.Write(b)
}

// rawSnapshot sends a snapshot without a Transport, passing each chunk through a function that may corrupt it.
func rawSnapshot(
	n *network, b *node, change func(i int, q *nodev1.SnapshotRequest) []*nodev1.SnapshotRequest, file []byte,
	header *nodev1.SnapshotHeader,
) error {
	c, err := grpc.NewClient("passthrough:///"+b.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(n.dial))
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := nodev1.NewPeerServiceClient(c).Snapshot(context.Background())
	if err != nil {
		return err
	}
	all := []*nodev1.SnapshotRequest{{Header: header}}
	for i := 0; len(file) > 0; i++ {
		n := min(len(file), chunkSize)
		q := &nodev1.SnapshotRequest{Chunk: file[:n], Crc: crc32.Checksum(file[:n], castagnoli)}
		all = append(all, change(i, q)...)
		file = file[n:]
	}
	for _, q := range all {
		if s.Send(q) != nil {
			break
		}
	}
	_, err = s.CloseAndRecv()
	return err
}

func TestInvalidSnapshotStreams(t *testing.T) {
	type request = nodev1.SnapshotRequest
	same := func(_ int, q *request) []*request { return []*request{q} }
	second := func(f func(q *request) []*request) func(int, *request) []*request {
		return func(i int, q *request) []*request {
			if i != 1 {
				return []*request{q}
			}
			return f(q)
		}
	}
	for name, c := range map[string]struct {
		change   func(int, *request) []*request
		header   func(h *nodev1.SnapshotHeader)
		code     codes.Code
		wantText string
	}{
		"valid": {same, nil, codes.OK, ""},
		"chunk corrupted": {second(func(q *request) []*request {
			q.Chunk = bytes.Clone(q.Chunk)
			q.Chunk[7] ^= 1
			return []*request{q}
		}), nil, codes.DataLoss, "the snapshot of shard 1 at index 300 arrived damaged from node 1: the checksum of " +
			"the chunk at 262144 does not match"},
		"wrong chunk checksum": {second(func(q *request) []*request {
			q.Crc++
			return []*request{q}
		}), nil, codes.DataLoss, "arrived damaged"},
		"chunk twice": {second(func(q *request) []*request {
			return []*request{q, q}
		}), nil, codes.DataLoss, "received more than"},
		"chunk missing": {second(func(q *request) []*request {
			return nil
		}), nil, codes.DataLoss, "were declared"},
		"chunk twice, declared": {second(func(q *request) []*request { return []*request{q, q} }),
			func(h *nodev1.SnapshotHeader) { h.Size += chunkSize }, codes.DataLoss, "arrived damaged from node 1: "},
		"chunk missing, declared": {second(func(q *request) []*request { return nil }),
			func(h *nodev1.SnapshotHeader) { h.Size -= chunkSize }, codes.DataLoss, "arrived damaged from node 1: "},
		"empty chunk": {second(func(q *request) []*request {
			return []*request{{}, q}
		}), nil, codes.InvalidArgument, "is empty"},
		"declared shorter": {same, func(h *nodev1.SnapshotHeader) { h.Size-- }, codes.DataLoss, "received more than"},
		"declared longer":  {same, func(h *nodev1.SnapshotHeader) { h.Size++ }, codes.DataLoss, "were declared"},
		"declared huge": {same, func(h *nodev1.SnapshotHeader) {
			h.Size = 1<<64 - 1
		}, codes.ResourceExhausted, "free disk space"},
		"no header": {same, func(h *nodev1.SnapshotHeader) {
			h.Message = nil
		}, codes.InvalidArgument, "does not contain a MsgSnap"},
		"shards differ": {same, func(h *nodev1.SnapshotHeader) {
			h.Shard++
		}, codes.InvalidArgument, "does not contain a MsgSnap"},
		"another cluster": {same, func(h *nodev1.SnapshotHeader) {
			h.ClusterId = "c2"
		}, codes.FailedPrecondition, "gossip.join"},
		"of another index": {same, func(h *nodev1.SnapshotHeader) {
			m := snapshotOf(1, &node{})
			*m.Msg.Snapshot.Metadata.Index++
			h.Message = appendMessage(nil, &m)
		}, codes.DataLoss, "index 301"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, net *network, a, b *node) {
				put(t, a, 1, snapSize)
				f, err := a.dir.OpenFile(fileName(1))
				if err != nil {
					t.Fatal(err)
				}
				raw, err := io.ReadAll(f)
				if err != nil || f.Close() != nil {
					t.Fatal(err)
				}
				pair(a, b)
				m := snapshotOf(1, b)
				h := &nodev1.SnapshotHeader{
					ClusterId: "c1", FromNode: 1, ToNode: 2, Shard: 1, Message: appendMessage(nil, &m),
					Size: uint64(len(raw)),
				}
				if c.header != nil {
					c.header(h)
				}
				err = rawSnapshot(net, b, c.change, raw, h)
				if status.Code(err) != c.code || err != nil && !strings.Contains(err.Error(), c.wantText) {
					t.Errorf("got %v, want %v with %q", err, c.code, c.wantText)
				}
				if c.code == codes.OK {
					checkInstalled(t, b, 1, snapSize)
				} else {
					synctest.Wait()
					if l, i := b.list(), b.installs(); len(l)+len(i) != 0 {
						t.Errorf("left behind: %v, installed %v", l, i)
					}
					if left := b.tr.incoming.unwritten; left != 0 ||
						len(b.tr.incoming.slots)+len(b.tr.incoming.shards) != 0 {
						t.Errorf("still reserved: %d bytes, %d slots", left, len(b.tr.incoming.slots))
					}
					a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
					settle(5 * time.Second)
					checkInstalled(t, b, 1, snapSize)
				}
			})
		})
	}
}

// If only the response is lost, the sender reports a failure, and the retry is written to a separate file.
func TestSnapshotResponseIsLost(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		put(t, a, 1, snapSize)
		pair(a, b)
		b.install = func(worker.RaftMessage) error { net.set(b.addr, rejecting); return nil }
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(10 * time.Second)
		if sent := a.sentSnapshots(); len(sent) != 1 || sent[0].Err == nil {
			t.Fatalf("got results %v, want one error", sent)
		}
		checkInstalled(t, b, 1, snapSize)
		first := b.list()
		b.install = nil
		net.set(b.addr, reachable)
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(10 * time.Second)
		if sent := a.sentSnapshots(); len(sent) != 2 || sent[1].Err != nil {
			t.Fatalf("retry got %v, want success", sent[1:])
		}
		if got := b.list(); len(first) != 1 || len(got) != 2 || len(b.installs()) != 2 {
			t.Errorf("got files %v, then %v, and %d installs; want 1, 2 and 2", first, got, len(b.installs()))
		}
	})
}

// After a crash, startup removes the partial snapshot and keeps the one that the log refers to.
func TestPartialSnapshotIsRemovedAfterCrash(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		put(t, a, 1, snapSize)
		put(t, b, 5, 1000)
		pair(a, b)
		var after *vfs.MemFS
		b.wrap = func(f File) File {
			return &hookedFile{f, snapSize / 2, func() {
				after = b.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 2))})
			}}
		}
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(5 * time.Second)
		b.stop()
		if after == nil {
			t.Fatal("nothing was written")
		}
		b.fs, b.wrap = after, nil
		b.openFolder()
		if got := b.list(); len(got) != 2 || !strings.HasSuffix(got[0], ".tmp") {
			t.Fatalf("after the crash there are %v; want an unfinished file and one snapshot", got)
		}
		if n, err := b.dir.RemoveUnused(map[string]bool{fileName(5): true}); n != 1 || err != nil {
			t.Fatalf("%d removed, %v", n, err)
		}
		if got := b.list(); len(got) != 1 || got[0] != fileName(5) {
			t.Fatalf("got files %v after cleanup, want only the referenced snapshot", got)
		}
		b.installed = nil
		b.start()
		b.peer(a)
		settle(time.Second)
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(5 * time.Second)
		checkInstalled(t, b, 1, snapSize)
	})
}
