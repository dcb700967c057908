package route

import (
	"container/heap"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// Window is the number of an account's commands that may await their first response from one node. The queues from the
// gateway through the Raft log and back are FIFO, so this bounds how long one account delays the others there (G15).
const Window = 4096

// backlog holds the attempts that exceed an account's window at a node. They count as in flight: to the rest of the
// gateway, including its detection of congestion, the backlog is part of the path to the node.
//
// It is a heap by Request.Seq, so that a retry keeps its place before later requests (G11).
type backlog struct {
	attempts []attempt
	timer    timer.Timer
}

type attempt struct {
	msg *nodev1.Request
	seq uint64
}

func (b *backlog) Len() int           { return len(b.attempts) }
func (b *backlog) Less(i, j int) bool { return b.attempts[i].seq < b.attempts[j].seq }
func (b *backlog) Swap(i, j int)      { b.attempts[i], b.attempts[j] = b.attempts[j], b.attempts[i] }
func (b *backlog) Push(a any)         { b.attempts = append(b.attempts, a.(attempt)) }

func (b *backlog) Pop() any {
	last := len(b.attempts) - 1
	a := b.attempts[last]
	b.attempts = slices.Delete(b.attempts, last, last+1)
	return a
}

// slot is the place in a window of an attempt that was abandoned, but is still queued on the path to the node.
type slot struct {
	account string
	since   Time
}

// transmit adds an attempt of r to the node's frame, or to its account's backlog.
func (n *Node) transmit(r *Request, msg *nodev1.Request) {
	account := msg.Account
	_, isCommand := r.Owner.(Command)
	b := n.backlogs[account]
	if !isCommand || b == nil && n.windows[account] < Window {
		n.addToFrame(r, msg, isCommand)
		return
	}
	if b == nil {
		b = new(backlog)
		b.timer.Fire = func() { n.drain(account, b) }
		n.backlogs[account] = b
	}
	heap.Push(b, attempt{msg, r.Seq})
}

func (n *Node) addToFrame(r *Request, msg *nodev1.Request, isCommand bool) {
	if r.inWindow = isCommand; isCommand {
		n.windows.add(msg.Account, 1)
	}
	f := n.Frame()
	f.Requests = append(f.Requests, msg)
}

// leaveWindow frees the slot of r, if it has one.
func (n *Node) leaveWindow(r *Request) {
	if r.inWindow {
		r.inWindow = false
		n.freeSlot(r.Msg.Account)
	}
}

// abandon keeps the slot of r until the node responds. Otherwise a client could evade the window by closing streams.
func (n *Node) abandon(r *Request) {
	if r.inWindow {
		r.inWindow, n.abandoned[r.id] = false, slot{r.Msg.Account, n.d.timers.Now}
	}
}

// freeAbandoned frees the slot of an abandoned attempt, if it has one.
func (n *Node) freeAbandoned(id uint64) {
	if s, ok := n.abandoned[id]; ok {
		delete(n.abandoned, id)
		n.freeSlot(s.account)
	}
}

// expireAbandoned frees the slots of the abandoned attempts to which the node will not respond.
func (n *Node) expireAbandoned() {
	for _, id := range slices.Sorted(maps.Keys(n.abandoned)) {
		if !n.up || n.d.timers.Now-n.abandoned[id].since > responseTimeout {
			n.freeAbandoned(id)
		}
	}
}

// freeSlot advances the backlog at the end of the step, so that it skips the other attempts that the step abandons.
func (n *Node) freeSlot(account string) {
	n.windows.add(account, -1)
	if b := n.backlogs[account]; b != nil && !b.timer.Active() {
		n.d.timers.After(&b.timer, 0)
	}
}

// drain transmits as much of a backlog as the window allows. An attempt must not overtake one that was rejected.
func (n *Node) drain(account string, b *backlog) {
	for b.Len() > 0 && n.windows[account] < Window {
		msg := heap.Pop(b).(attempt).msg
		switch r := n.d.inFlight[msg.Id]; {
		case r == nil: // abandoned
		case r.Shard.suspended[account]:
			r.park()
		case r.Shard.frozen.blocked[r.Name]:
			r.park()
			r.Shard.delay(r)
		default:
			n.addToFrame(r, msg, true)
		}
	}
	if b.Len() == 0 {
		delete(n.backlogs, account)
	}
}
