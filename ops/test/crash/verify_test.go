//go:build system

package crash

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/shard"
)

// verifier compares recovered state with the clients' view. Operations acknowledged in crashImage.before must
// be present. Those that were only requested, or first appear in crashImage.after, may or may not be.
type verifier struct {
	*summary
	before, after map[*attempt]attempt
}

func (v *verifier) verify(disks []*vfs.MemFS) error {
	var all []*recovered
	for i, d := range disks {
		n, err := recoverNode(d)
		if err != nil {
			return fmt.Errorf("recovering node %d: %w", i+1, err)
		}
		all = append(all, n)
	}
	for id := range all[0].states {
		if id == 0 {
			continue
		}
		for i := range leaders(all, id) {
			index, _ := all[i].last(id)
			m, err := all[i].replay(id, index)
			if err != nil {
				return err
			}
			if err := v.checkCommitted(all, i, id); err != nil {
				return err
			}
			if err := v.checkShard(m); err != nil {
				return fmt.Errorf("shard %d led by node %d: %w", id, i+1, err)
			}
			if err := v.checkNextToken(m); err != nil {
				return fmt.Errorf("shard %d led by node %d: %w", id, i+1, err)
			}
		}
	}
	if err := v.checkRestart(all); err != nil {
		return fmt.Errorf("after the restart: %w", err)
	}
	return nil
}

// checkCommitted verifies that the leader's log yields the same state as each other node's at that node's
// commit index.
func (v *verifier) checkCommitted(all []*recovered, leader int, id shard.ID) error {
	for j, n := range all {
		commit := n.states[id].HardState.Commit
		if j == leader || commit < all[leader].states[id].Base.Index {
			continue
		}
		a, err := all[leader].replay(id, commit)
		if err != nil {
			return fmt.Errorf("node %d committed %d, which the next leader lacks: %w", j+1, commit, err)
		}
		b, err := n.replay(id, commit)
		if err != nil {
			return err
		}
		if a.Hash() != b.Hash() {
			return fmt.Errorf("shard %d: nodes %d and %d differ at index %d", id, leader+1, j+1, commit)
		}
	}
	return nil
}

// checkShard compares one shard's locks with the clients' attempts.
func (v *verifier) checkShard(m *shard.Machine) error {
	names := map[string][]*attempt{}
	for p, a := range v.after {
		if m.Owns(a.name) {
			names[a.name] = append(names[a.name], p)
		}
	}
	for name, ps := range names {
		if err := v.checkLock(m.Describe(name), ps); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	// A lock without any attempt must be free.
	for after, more := "", true; more; {
		var locks []shard.LockView
		locks, more = m.List("", after, 1000)
		for _, l := range locks {
			after = l.Name
			if names[l.Name] == nil && len(l.Holders) > 0 {
				return fmt.Errorf("%s is held by %s after its release was acknowledged", l.Name, l.Holders[0].Client)
			}
		}
	}
	return nil
}

// checkNextToken applies an acquire to m and verifies the fencing token that it is granted.
func (v *verifier) checkNextToken(m *shard.Machine) error {
	var out shard.ApplyResult
	b := shard.Batch{Time: m.Time(), Commands: []shard.Command{{
		Kind: shard.KindAcquire, Session: shard.SessionID{1}, Client: "next", TTL: int64(time.Minute),
		Acquire: shard.AcquireID{Seq: 1}, Name: unusedName(m), Mode: shard.Exclusive,
	}}}
	if err := m.Apply(m.Applied()+1, m.AppliedTerm(), b.AppendTo(nil), &out); err != nil {
		return err
	}
	return v.checkToken(m, uint64(out.Results[0].Token))
}

// checkToken verifies that a new fencing token exceeds every token acknowledged in the shard.
func (v *verifier) checkToken(m *shard.Machine, token uint64) error {
	for p, a := range v.before {
		if a.token != 0 && m.Owns(p.name) {
			v.largest[m.ID()] = max(v.largest[m.ID()], uint64(a.token))
		}
	}
	if token <= v.largest[m.ID()] {
		return fmt.Errorf("the next token is %d, want more than the acknowledged token %d", token, v.largest[m.ID()])
	}
	return nil
}

// unusedName returns a lock name that the shard owns and the load does not use.
func unusedName(m *shard.Machine) string {
	for i := 0; ; i++ {
		if name := fmt.Sprint("fresh/", i); m.Owns(name) {
			return name
		}
	}
}

// checkLock compares one lock's holder and queue with the attempts on it.
func (v *verifier) checkLock(l shard.LockView, ps []*attempt) error {
	if len(l.Holders) > 1 {
		return fmt.Errorf("exclusive lock has %d holders", len(l.Holders))
	}
	var holder *shard.HolderView
	if len(l.Holders) == 1 {
		holder = &l.Holders[0]
	}
	place := func(client string) int {
		return slices.IndexFunc(l.Queue, func(w shard.WaiterView) bool { return w.Client == client })
	}
	known := holder == nil
	times := map[string]int{} // attempts per client; queue order is checked only for clients with one
	for _, p := range ps {
		times[p.client]++
	}
	var waiting []attempt
	for _, p := range ps {
		b, a := v.before[p], v.after[p]
		held := holder != nil && holder.Client == a.client && (a.token == 0 || uint64(a.token) == uint64(holder.Token))
		known = known || held && b.state != ended
		switch {
		case b.state == granted && a.state == granted:
			v.holds++
			if !held {
				return fmt.Errorf("acknowledged hold of %s with token %d is missing; the lock is %s",
					a.client, a.token, describe(l))
			}
		case b.state == queued && (a.state == queued || a.state == granted):
			v.waits++
			if !held && place(a.client) < 0 {
				return fmt.Errorf("acknowledged wait of %s is missing; the lock is %s", a.client, describe(l))
			}
			if times[a.client] == 1 {
				waiting = append(waiting, a)
			}
		case b.state == ended && b.token != 0:
			v.ended++
			if holder != nil && uint64(holder.Token) == uint64(b.token) {
				return fmt.Errorf("released hold of %s with token %d has reappeared", b.client, b.token)
			}
		}
	}
	if !known {
		return fmt.Errorf("the holder matches no open acquire; the lock is %s", describe(l))
	}
	for _, x := range waiting {
		for _, y := range waiting {
			if x.queuedAt >= y.requestedAt {
				continue
			}
			// x was queued before y was requested, so x must be ahead.
			px, py := place(x.client), place(y.client)
			if px >= 0 && (py < 0 || py < px) {
				return fmt.Errorf("%s was overtaken by the later acquire of %s; the lock is %s",
					x.client, y.client, describe(l))
			}
		}
	}
	return nil
}

func describe(l shard.LockView) string {
	var b strings.Builder
	if len(l.Holders) == 0 {
		b.WriteString("free")
	}
	for _, h := range l.Holders {
		fmt.Fprintf(&b, "held by %s under token %d", h.Client, h.Token)
	}
	for _, w := range l.Queue {
		fmt.Fprintf(&b, ", then %s", w.Client)
	}
	return b.String()
}
