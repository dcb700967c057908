package worker

// A drain gives up on a shard after drainAttemptsPerPeer transfers per replica or after maxDrainTicks.
const drainAttemptsPerPeer, maxDrainTicks = 2, 50

// drain transfers all leaderships away while Input.Draining is set, at most Limits.Transfers at a time.
func (w *Worker) drain() {
	if w.draining && !w.in.Draining {
		for _, r := range w.replicas {
			r.transfer.drainAttempts, r.transfer.drainTicks = 0, 0
		}
	}
	if w.draining = w.in.Draining; !w.draining {
		return
	}
	active := 0
	for _, r := range w.replicas {
		if r.transfer.active() {
			active++
		}
	}
	for _, r := range w.replicas {
		t := &r.transfer
		if r.leader == nil {
			t.drainTicks = 0
			continue
		}
		t.drainTicks += w.in.Ticks
		if active >= w.cfg.Limits.Transfers || !r.leader.ready || t.busy() || t.drainExhausted() {
			continue
		}
		if to := r.leader.raft.BestTransferee(t.drainAttempts); to != 0 {
			t.drainAttempts++
			if t.start(0, to) == nil {
				active++
			}
		}
	}
}

// drainExhausted reports whether the drain has given up on this shard.
func (t *transfer) drainExhausted() bool {
	return t.drainAttempts >= drainAttemptsPerPeer*len(t.r.group.Peers) || t.drainTicks >= maxDrainTicks ||
		!t.r.group.HasReachableVoter()
}

// blocksDrain reports whether a drain must keep waiting for this replica.
func (r *replica) blocksDrain() bool {
	return r.transfer.active() || r.leader != nil && !r.transfer.drainExhausted()
}
