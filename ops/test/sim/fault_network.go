package sim

// partition separates one or two nodes, and about half of the clients and standalone gateways, from the rest.
func (in *injector) partition(f faultArgs) bool {
	w := in.w
	hosts := []int{f.node.p.id}
	if len(w.nodes) >= 5 && w.rng.IntN(2) == 0 {
		hosts = append(hosts, pick(w, w.nodes).p.id)
	}
	for _, p := range w.procs {
		if p.node < 0 && w.rng.IntN(2) == 0 {
			hosts = append(hosts, p.id)
		}
	}
	in.undoAfter(f.duration, w.Cut(hosts...))
	return true
}

// partitionOneWay blocks one direction between a node and another process.
func (in *injector) partitionOneWay(f faultArgs) bool {
	a, b := f.node.p.id, pick(in.w, in.w.procs).id
	if in.w.rng.IntN(2) == 0 {
		a, b = b, a
	}
	if a == b {
		return false
	}
	in.undoAfter(f.duration, in.w.CutOneWay(a, b))
	return true
}

// isolateProcess partitions a client or a gateway from all other processes.
func (in *injector) isolateProcess(f faultArgs) bool {
	w := in.w
	p := pick(w, w.gws).p
	if f.kind == FaultClientCut {
		if len(w.Clients) == 0 {
			return false
		}
		p = pick(w, w.Clients).p
	}
	size := len(w.procs)
	cut := func(delta int16) {
		for o := range size {
			w.net.cutOneWay(p.id, o, delta)
			w.net.cutOneWay(o, p.id, delta)
		}
	}
	cut(1)
	in.undoAfter(f.duration, func() { cut(-1) })
	return true
}

// slowLink adds up to 3 s of latency from a node to a random process.
func (in *injector) slowLink(f faultArgs) bool {
	in.undoAfter(f.duration, in.w.Slow(f.node.p.id, pick(in.w, in.w.procs).id, ms+in.w.upTo(in.w.upTo(3*second))))
	return true
}

// breakStream resets a random client-gateway or gateway-node stream.
func (in *injector) breakStream(faultArgs) bool {
	if p := pick(in.w, in.w.procs); len(p.conns) > 0 {
		in.w.countFault(FaultStreamBreak)
		pick(in.w, p.conns).abort()
	}
	return false // the fault is counted above and is not recorded in the history
}

// isolateLeader partitions a leader, a gateway and about half of the clients from the rest.
func (in *injector) isolateLeader(faultArgs) bool {
	w := in.w
	l := w.leader(pick(w, w.lockShards()))
	if l == nil {
		return false
	}
	hosts := []int{l.p.id, pick(w, w.gws).p.id}
	for _, c := range w.Clients {
		if w.rng.IntN(2) == 0 {
			hosts = append(hosts, c.p.id)
		}
	}
	in.undoAfter(2*second+w.upTo(8*second), w.Cut(hosts...))
	return true
}
