package shard

import "testing"

// An import clears a checkpoint, and rejects one that was decided before it. The source's checkpoint stays there.
func TestImportClearsCheckpoint(t *testing.T) {
	p := newPair(t, Limits{})
	from, to := p.src.register(1), p.dst.register(1)
	p.src.acquireMany(from, 0, 1, 0)
	p.src.do(Command{Kind: KindCheckpoint, Checkpoints: []Checkpoint{{from, p.src.epoch(from), 5}}})
	set := Command{Kind: KindCheckpoint, Checkpoints: []Checkpoint{{to, p.dst.epoch(to), 7}}}
	p.dst.do(set)

	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]})
	p.transfer(1, 1)
	p.src.step(KindPurge, Migration{ID: 1, Span: 1, Peer: 2})
	p.src.reload(t)
	p.dst.reload(t)
	if a, b := p.src.m.CheckpointOf(from), p.dst.m.CheckpointOf(to); a != 5 || b != 7 {
		t.Fatalf("got the checkpoints %d and %d before the activation, want 5 and 7", a, b)
	}
	p.activate(1, 1)
	res := p.dst.do(set)
	if got := p.dst.m.CheckpointOf(to); got != 0 || res.Status != StatusNoEffect {
		t.Errorf("got the checkpoint %d and the status %d, want neither checkpoint to count", got, res.Status)
	}
}
