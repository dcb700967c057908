package sim

import (
	"fmt"
	"io"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// lifecycleEnv implements lifecycle.Storage, lifecycle.Workers and lifecycle.Logger for a simulated node.
type lifecycleEnv struct{ n *node }

func (n *node) replicaManager() *lifecycle.Manager {
	return &lifecycle.Manager{
		Node: uint64(n.id), Storage: lifecycleEnv{n}, Logger: lifecycleEnv{n}, Limits: n.w.cfg.ShardLimits,
	}
}

func (e lifecycleEnv) OpenSnapshot(name string) (io.ReadCloser, error) {
	return e.n.disk.files.Open(name)
}

func (e lifecycleEnv) WriteSnapshot(name string, id shard.ID, index uint64, content io.WriterTo) error {
	f, err := e.n.disk.files.Create(name, id, index)
	if err != nil {
		return err
	}
	if _, err = content.WriteTo(f); err == nil {
		_, err = f.Commit()
	}
	return err
}

func (e lifecycleEnv) CollectSnapshots(keep map[string]bool) error {
	_, err := e.n.disk.files.RemoveUnused(keep)
	return err
}

func (e lifecycleEnv) Append(writes []logstore.Append, wait bool) error {
	if d := e.n.disk; wait {
		d.store.SetOnSynced(nil)
		d.store.Submit(writes)
		d.store.Sync(-1)
		d.store.SetOnSynced(e.n.synced)
	} else if len(writes) > 0 {
		d.submit(writes)
	}
	return nil
}

func (e lifecycleEnv) Destroyed(id shard.ID, replica uint64) bool {
	return e.n.disk.store.Destroyed(id, replica)
}

func (e lifecycleEnv) Count() int { return len(e.n.loops) }

func (e lifecycleEnv) Inspect(id shard.ID, f func(*worker.Worker)) bool {
	f(e.n.loopOf(id).w)
	return true
}

func (e lifecycleEnv) Info(msg string, args ...any)  { e.n.w.note(e.n.p, fmt.Sprint(msg, " ", args)) }
func (e lifecycleEnv) Warn(msg string, args ...any)  { e.Info(msg, args...) }
func (e lifecycleEnv) Error(msg string, args ...any) { e.Info(msg, args...) }

// bootstrap writes the node's replicas of a new cluster.
func (n *node) bootstrap(m *placementv1.Map) error {
	_, err := n.replicaManager().Bootstrap(m, m.TokenMark)
	return err
}

// setMap adopts m if it is newer than the current map, and schedules persistMap.
func (n *node) setMap(m *placementv1.Map) {
	n.w.observeMap(m)
	if n.currentMap != nil && n.currentMap.Generation >= m.Generation {
		return
	}
	n.currentMap = m
	n.router.setMap(m)
	if placement.KnownNode(m, uint64(n.id)) == nil {
		n.p.later(n.w.upTo(5*second), n.retire)
	}
	if n.driver != nil {
		n.driver.wake()
	}
	if !n.persisting {
		n.persisting = true
		n.p.later(n.w.upTo(30*ms), n.persistMap)
	}
}

// persistMap writes the current map to disk and then applies it to the workers.
func (n *node) persistMap() {
	if n.disk.stalled {
		n.p.later(100*ms, n.persistMap)
		return
	}
	n.persisting, n.storedMap = false, n.currentMap
	byLoop, err := n.replicaManager().Place(n.storedMap, lifecycleEnv{n})
	if err != nil && n.w.faults.disaster != nil {
		// A survivor that was elected just before its recovery first has to step down. A real node retries too.
		n.persisting = true
		n.p.later(second, n.persistMap)
		return
	} else if err != nil {
		n.w.violate("placement", err.Error())
		return
	}
	for i, l := range n.loops {
		l.in.Placement = byLoop[i]
		l.wake()
	}
}

// canFetchMap reports whether the peer is reachable and has a placement map that may replace the given one.
func (n *node) canFetchMap(peer *node, current *placementv1.Map) bool {
	return peer.answers(n.p) && lifecycle.Supersedes(peer.currentMap, current) &&
		n.w.mayFollow(n.p, current, peer.currentMap)
}

// pullMap periodically fetches a newer map from a peer. It stands in for gossip and the GetMap call.
func (n *node) pullMap() {
	w := n.w
	for k := range w.nodes {
		o := w.nodes[(n.idx+1+k)%len(w.nodes)]
		if !w.maps.fetchesStopped && n.canFetchMap(o, n.currentMap) {
			m := o.currentMap
			n.p.later(w.net.delay(n.p, o.p)+w.net.delay(o.p, n.p), func() { n.setMap(m) })
			break
		}
	}
	if placement.AbsentNode(n.currentMap, uint64(n.id)) != nil {
		n.reportAddress()
	}
	n.p.later(lifecycle.MapPollInterval, n.pullMap)
}

// reportAddress is the counterpart of mapsync.AddressReporter, with which an absent node returns.
func (n *node) reportAddress() {
	l := n.w.leader(0)
	if l == nil {
		return
	}
	n.w.transmit(n.p, l.p, 0, func() {
		if l.running() {
			l.propose(&placementv1.UpdateNodeCommand{Node: uint64(n.id), Address: &n.info.Address}, nil)
		}
	})
}

// catchUpMap models a restarting node's request for its peers' placement maps. It stores the newest map that
// would arrive before the timeout, but takes no virtual time. In a quarter of the restarts all requests fail,
// so that nodes often start with a stale map.
func (n *node) catchUpMap() {
	if n.w.chance(0.25) {
		return
	}
	const oneWayTrips = 8 // three round trips to connect and one for the call
	timeout := lifecycle.CatchUpTimeout(n.storedMap, regionNames[n.p.region])
	for _, peer := range n.w.nodes {
		if n.canFetchMap(peer, n.storedMap) && oneWayTrips*n.w.net.delay(n.p, peer.p) < timeout {
			n.storedMap = peer.currentMap
		}
	}
}
