package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/logstore"
)

// BenchmarkPairs measures the CPU cost of an acquire and a release on three workers, with zero-cost disk and
// network.
func BenchmarkPairs(b *testing.B) {
	s := newSim(b, 1, 3, 1)
	l := s.waitLeader(1)
	const clients = 64
	var cs []*client
	for range clients {
		cs = append(cs, s.client(1, 600_000))
	}
	s.run(100 * milli)
	var names []string
	for i := range clients {
		names = append(names, s.nameIn(1, i))
	}
	now := s.now
	ins := [3]Input{}
	outs := [3]Output{}
	var id uint64 = 1 << 40
	pairs := 0
	// route turns each worker's output into the next inputs.
	route := func() {
		for i, n := range s.nodes {
			o := &outs[i]
			ins[i].Synced = append(ins[i].Synced, o.Appends...)
			for _, m := range o.Messages {
				to := m.Peer - 1
				m.Peer = n.id
				ins[to].Messages = append(ins[to].Messages, m)
			}
			for _, sn := range o.Snapshots {
				sn.Snapshot.Close()
				ins[i].SnapshotsWritten = append(ins[i].SnapshotsWritten, SnapshotWritten{
					Shard: sn.Shard, File: sn.File, Index: sn.Index, Bytes: 1,
				})
			}
			for _, r := range o.Replies {
				if r.Response == nil {
					continue
				}
				c := int(r.Stream) - 1
				if g := r.Response.GetAcquire().GetGranted(); g != nil {
					id++
					req := cs[c].releaseReq(cs[c].seq, names[c], g.Token)
					req.Id, req.Shard, req.GetRelease().Header.FirstIncompleteSeq = id, 1, cs[c].seq
					ins[l.id-1].Requests = append(ins[l.id-1].Requests, Request{Stream: r.Stream, Req: req})
				} else if r.Response.GetDone() != nil {
					pairs++
					cs[c].seq++
					id++
					req := cs[c].acquireReq(cs[c].seq, names[c], 0)
					req.Id, req.Shard = id, 1
					ins[l.id-1].Requests = append(ins[l.id-1].Requests, Request{Stream: r.Stream, Req: req})
				}
			}
		}
	}
	reset := func(in *Input) {
		*in = Input{
			Messages: in.Messages[:0], Requests: in.Requests[:0],
			Synced: append([]logstore.Append(nil), in.Synced[:0]...),
		}
	}
	for c := range cs {
		cs[c].seq++
		id++
		req := cs[c].acquireReq(cs[c].seq, names[c], 0)
		req.Id, req.Shard = id, 1
		ins[l.id-1].Requests = append(ins[l.id-1].Requests, Request{Stream: StreamID(c + 1), Req: req})
	}
	b.ResetTimer()
	b.ReportAllocs()
	for pairs < b.N {
		now += milli / 10
		for i, n := range s.nodes {
			ins[i].Now = now
			n.w.Step(&ins[i], &outs[i])
			reset(&ins[i])
		}
		route()
	}
}

// BenchmarkRenewTags measures a worker's CPU cost per tag, for sessions with a hold in each of many idle shards.
func BenchmarkRenewTags(b *testing.B) {
	const sessions, shards = 100, 32
	s := newSim(b, 1, 1, shards)
	n, batch := s.nodes[0], new(nodev1.RenewBatch)
	for _, id := range s.shards {
		s.waitLeader(id)
	}
	for i := range sessions {
		c := s.session("c", 600_000)
		q := &nodev1.Renew{SessionId: c.session[:], Number: 1, ChecksumBelow: shards + 1}
		for _, c.shard = range s.shards {
			g := c.mustGrant(s.nameIn(c.shard, i))
			tag := &nodev1.ListedTag{Shard: g.Shard, Registration: g.Registration, Epoch: g.Epoch, Checksum: c.seq}
			q.Tags = append(q.Tags, tag)
		}
		batch.Renewals = append(batch.Renewals, q)
	}
	b.ReportAllocs()
	for b.Loop() {
		n.in.Renewals = append(n.in.Renewals, Renewals{Stream: 1, Batch: batch})
		s.run(200 * milli)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(n.w.Counters().Renewals), "ns/tag")
}
