package transport

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/node/worker"
	"go.etcd.io/raft/v3/raftpb"
)

// exchange checks that messages of both classes pass both ways.
func exchange(t *testing.T, a, b *node) {
	t.Helper()
	a.take()
	b.take()
	for _, d := range [][2]*node{{a, b}, {b, a}} {
		d[0].tr.Send([]worker.RaftMessage{control(d[1], 1), entries(d[1], 2, 100)})
	}
	synctest.Wait()
	for _, n := range []*node{a, b} {
		if got := n.take(); len(got) != 2 {
			t.Errorf("node %d got %d messages, want 2", n.id, len(got))
		}
	}
}

func TestPositionIsAnnouncedUnlessMessagesCarryIt(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *network, a, b *node) {
		pair(a, b)
		check := func(frames, batch uint64) {
			t.Helper()
			settle(3 * announceInterval)
			if got, seen := b.witness.frames.Load(), b.witness.seen.Load(); got != frames || seen != batch {
				t.Errorf("got %d frames up to batch %d, want %d up to %d", got, seen, frames, batch)
			}
		}
		check(0, 0)
		a.witness.batch.Store(1)
		check(1, 1)
		a.witness.batch.Store(2)
		a.tr.Send([]worker.RaftMessage{control(b, 1)})
		check(2, 2)
	})
}

func TestPeerRestarts(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		pair(a, b)
		exchange(t, a, b)
		for range 5 {
			b.stop()
			settle(10 * time.Second)
			b.start()
			b.peer(a)
			settle(time.Second)
			exchange(t, a, b)
		}
		b.stop()
		// Each restart produces one Unreachable and one PeerDown report per class.
		if un, down := a.counts(b.id); un < 10 || down != 10 {
			t.Errorf("%d reports of unreachable, %d of down; want at least 10, and 10", un, down)
		}
	})
}

func TestPeerUnreachableThenBack(t *testing.T) {
	for name, mode := range map[string]linkMode{"rejecting": rejecting, "blackhole": blackhole} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, net *network, a, b *node) {
				pair(a, b)
				net.set(b.addr, mode)
				net.set(a.addr, mode)
				settle(5 * time.Second)
				if _, down := a.counts(b.id); down == 0 {
					t.Error("PeerDown was not called")
				}
				un, _ := a.counts(b.id)
				a.tr.Send([]worker.RaftMessage{control(b, 1), entries(b, 2, 100)})
				settle(5 * time.Minute)
				if now, _ := a.counts(b.id); now == un {
					t.Error("Unreachable was not called for dropped messages")
				}
				if n := a.tr.Stats.Dropped.Load(); n < 2 {
					t.Errorf("Dropped = %d, want at least 2", n)
				}
				// The backoff bounds the dials of both streams.
				if n := net.dialled(b.addr); n > 2*850 {
					t.Errorf("%d dials in 5 minutes", n)
				}
				net.set(b.addr, reachable)
				net.set(a.addr, reachable)
				// Allow for a dial that has just started to time out, and for the next one.
				settle(rpc.ConnectTimeout + 2*rpc.MaxBackoff + maxRedialBackoff)
				b.take()
				exchange(t, a, b)
			})
		})
	}
}

// A connection that breaks in mid-frame delivers no part of that frame, and later messages stay in order.
func TestCutWithinFrames(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		cut := int64(0)
		net.fault = func(to string, l *faultyConn) {
			if to == "n2" {
				l.cutAfter = cut
			}
		}
		a.start()
		b.start()
		next := uint64(0)
		for at := int64(1); at < 5_000; at += 97 {
			cut = at
			net.set(b.addr, rejecting)
			net.set(b.addr, reachable)
			a.peer(b)
			settle(2 * time.Second)
			for range 20 {
				next++
				a.tr.Send([]worker.RaftMessage{entries(b, next, 500)})
				settle(20 * time.Millisecond)
			}
			last := uint64(0)
			for _, m := range b.take() {
				if e := m.Msg.Entries; len(e) != 1 || len(e[0].Data) != 500 {
					t.Fatalf("cut at %d: a partial message was delivered: %v", at, m.Msg)
				}
				if i := m.Msg.GetIndex(); i <= last {
					t.Fatalf("cut at %d: %d came after %d", at, i, last)
				} else {
					last = i
				}
			}
		}
		if un, _ := a.counts(b.id); un == 0 {
			t.Error("no break was reported")
		}
		cut = 0
		net.set(b.addr, rejecting)
		net.set(b.addr, reachable)
		b.peer(a)
		settle(3 * time.Second)
		exchange(t, a, b)
	})
}

// While the append stream is stalled, its queue stays bounded and drops are reported. Heartbeats and
// snapshots are unaffected.
func TestClassesDontStarveEachOther(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		release := make(chan struct{})
		b.deliver = func(ms []worker.RaftMessage) {
			if len(ms[0].Msg.GetEntries()) > 0 {
				<-release // stall the append stream
			}
		}
		pair(a, b)
		put(t, a, 1, snapSize)
		const size = 256 << 10
		for i := range uint64(400) { // 100 MiB
			a.tr.Send([]worker.RaftMessage{entries(b, i, size)})
			a.tr.Send([]worker.RaftMessage{control(b, i)})
			settle(time.Millisecond)
		}
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(2 * time.Second)
		if s := a.sentSnapshots(); len(s) != 1 || s[0].Err != nil {
			t.Errorf("snapshot: %v", s)
		}
		if got := b.take(); len(got) != 400 {
			t.Errorf("delivered %d heartbeats, want 400", len(got))
		} else if got[0].Msg.GetType() != raftpb.MsgHeartbeat {
			t.Error(got[0].Msg)
		}
		o := a.tr.peers[b.id].out[classAppend]
		o.mu.Lock()
		queued, bytes := len(o.queue), o.bytes
		o.mu.Unlock()
		if bytes > maxQueueBytes || queued*size > maxQueueBytes {
			t.Errorf("queued %d messages with %d bytes, want at most %d bytes", queued, bytes, maxQueueBytes)
		}
		if un, _ := a.counts(b.id); un == 0 || a.tr.Stats.Dropped.Load() == 0 {
			t.Errorf("got %d Unreachable reports and %d drops, want both above 0", un, a.tr.Stats.Dropped.Load())
		}
		close(release)
		synctest.Wait()
	})
}

// While disconnected the queue has a lower limit, and one Send reports a peer only once.
func TestQueueWithoutStream(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		net.set(b.addr, blackhole)
		a.start()
		a.peer(b)
		var batch []worker.RaftMessage
		for i := range uint64(1000) {
			batch = append(batch, entries(b, i, 1000))
		}
		a.tr.Send(batch)
		if un, _ := a.counts(b.id); un != 1 {
			t.Errorf("%d reports for one call, want 1", un)
		}
		if n := a.tr.Stats.Dropped.Load(); n < 700 || n == 1000 {
			t.Errorf("%d of 1000 dropped", n)
		}
		a.tr.Send([]worker.RaftMessage{control(&node{id: 9}, 1)}) // unknown peer
		if un, _ := a.counts(9); un != 1 {
			t.Errorf("%d reports of an unknown peer, want 1", un)
		}
		// An address change drops the queue.
		before, _ := a.counts(b.id)
		if err := a.tr.SetPeer(b.id, "elsewhere"); err != nil {
			t.Fatal(err)
		}
		if un, _ := a.counts(b.id); un != before+1 {
			t.Errorf("%d reports after the move, want %d", un, before+1)
		}
	})
}

// The peer accepts connections but never completes the handshake.
func TestHandshakeTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		pair(a, b)
		net.fault = func(to string, l *faultyConn) {
			if to == "n2" {
				// The client's preface and settings pass, its first stream does not.
				l.stallAfter = 60
			}
		}
		net.set(b.addr, rejecting)
		net.set(b.addr, reachable)
		settle(30 * time.Second)
		if _, down := a.counts(b.id); down == 0 {
			t.Error("PeerDown was not called")
		}
		net.mu.Lock()
		net.fault = nil
		net.mu.Unlock()
		net.set(b.addr, rejecting)
		net.set(b.addr, reachable)
		settle(10 * time.Second)
		exchange(t, a, b)
	})
}

// A removed peer is not redialed, and another node can reuse its address.
func TestPeerLeaves(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		pair(a, b)
		b.stop()
		settle(10 * time.Second)
		a.tr.KeepPeers(func(id worker.NodeID) bool { return id != b.id })
		b.id = 3
		b.start()
		a.peer(b)
		b.peer(a)
		settle(time.Second)
		exchange(t, a, b)
		b.stop()
		a.tr.KeepPeers(func(worker.NodeID) bool { return false })
		settle(time.Second)
		calls := net.dialled(b.addr)
		settle(10 * time.Minute)
		if more := net.dialled(b.addr) - calls; more != 0 || a.logs.count("peer rejected the stream") != 0 {
			t.Errorf("got %d dials and %d rejections after removing the peer, want none",
				more, a.logs.count("peer rejected the stream"))
		}
	})
}
