package route

import (
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/indexheap"
)

// Window is the number of an account's commands that may await their first response from one node. The queues from the
// gateway through the Raft log and back are FIFO, so this bounds how long one account delays the others there (G15).
const Window = 4096

// backlog holds the attempts that exceed an account's window at a node. They count as in flight: to the rest of the
// gateway, including its detection of congestion, the backlog is part of the path to the node.
//
// It is a heap by Request.Seq, so that a retry keeps its place before later requests (G11).
type backlog struct {
	attempts indexheap.Heap[*attempt]
	timer    timer.Timer
}

type attempt struct {
	request *Request
	msg     *nodev1.Request
	indexheap.Slot
}

func (a *attempt) Before(b *attempt) bool { return a.request.Seq < b.request.Seq }

// slot is the place in a window of an attempt that was abandoned, but is still queued on the path to the node.
type slot struct {
	account       string
	sentAt, since Time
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
	r.queued = &attempt{request: r, msg: msg}
	b.attempts.Set(r.queued)
}

// leaveBacklog removes the attempt of r from its backlog, if it is in one.
func (n *Node) leaveBacklog(r *Request) {
	if r.queued != nil {
		n.backlogs[r.Msg.Account].attempts.Remove(r.queued)
		r.queued = nil
	}
}

func (n *Node) addToFrame(r *Request, msg *nodev1.Request, isCommand bool) {
	r.inWindow = isCommand
	if isCommand {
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
	n.leaveBacklog(r)
	if r.inWindow {
		r.inWindow, n.abandoned[r.id] = false, slot{r.Msg.Account, r.sentAt, n.d.timers.Now}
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
	for len(b.attempts) > 0 && n.windows[account] < Window {
		r, msg := b.attempts[0].request, b.attempts[0].msg
		n.leaveBacklog(r)
		switch {
		case r.Shard.suspended[account]:
			r.park()
		case r.Shard.frozen.blocked[r.Name]:
			r.park()
			r.Shard.delay(r)
		default:
			n.addToFrame(r, msg, true)
		}
	}
	if len(b.attempts) == 0 {
		delete(n.backlogs, account)
	}
}
