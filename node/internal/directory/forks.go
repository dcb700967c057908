package directory

import (
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// forkDelay is how long a node must have had another history before it is reported. After a recovery, every node has
// one until it has fetched the recovered map.
const forkDelay = 5 * time.Second

// forkTable has the nodes with another history, by address.
type forkTable struct {
	mu    sync.Mutex
	nodes map[string]forkedNode
}

type forkedNode struct {
	*placementv1.Fork
	since time.Time
}

// SetForks replaces the nodes that currently have another history, and takes ownership of them. It returns those that
// are new.
func (d *Directory) SetForks(all []*placementv1.Fork) (added []*placementv1.Fork) {
	t := &d.forks
	t.mu.Lock()
	defer t.mu.Unlock()
	nodes := map[string]forkedNode{}
	for _, f := range all {
		n, known := t.nodes[f.Address]
		if !known {
			n.since, added = time.Now(), append(added, f)
		}
		nodes[f.Address] = forkedNode{f, n.since}
	}
	t.nodes = nodes
	return added
}

// Forks returns the value of NodeStatus.forks.
func (d *Directory) Forks() (all []*placementv1.Fork) {
	t := &d.forks
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, address := range slices.Sorted(maps.Keys(t.nodes)) {
		if n := t.nodes[address]; time.Since(n.since) >= forkDelay {
			all = append(all, proto.CloneOf(n.Fork))
		}
	}
	return all
}
