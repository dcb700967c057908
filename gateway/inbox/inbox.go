// Package inbox decides in which order a gateway's event loop handles its inputs. It uses no clock, goroutines or I/O,
// so the simulator queues and batches as a real gateway does.
//
// The inputs of clients wait in two queues, called lanes: one for renewals, and one for all other calls. In each lane,
// the accounts take turns, and each account gets about the same number of bytes. The event loop takes the inputs in
// small batches. While both lanes have inputs, renewals get three quarters of the bytes of the batches, so a renewal
// never waits for a backlog of acquires. The other calls get the remaining quarter, so a client that floods the gateway
// with renewals cannot keep releases waiting.
//
// A renewal may overtake the other calls of its stream. Within a lane, a stream's inputs keep their order.
//
// The inbox drops no input for its age. It reports each input's wait, and the core decides what is too late. Each lane
// is bounded in bytes; [Inbox.Post] describes what happens to an input that does not fit.
package inbox

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

const (
	// maxBytes is the capacity of each lane. See Inbox.Post for an input that does not fit.
	maxBytes = 4 << 20
	// batchBytes bounds the clients' inputs in one batch; only the batch's last input may exceed the bound. A batch
	// then takes less than a millisecond. This matters because a renewal waits for a few batches on its way to the
	// node, and again on its way back.
	batchBytes = 32 << 10
	// renewalWeight is the ratio of the renewals' bytes to the other calls' bytes while both lanes have inputs.
	renewalWeight = 3
	// maxAbortBytes bounds the aborts that a sender may queue beyond its account's share without being blocked.
	maxAbortBytes = 256 << 10
	// inputBytes is the charge for an input apart from its calls.
	inputBytes = 512
	// messageBytes is the charge for each call, and for each entry of a call's lists. An empty message takes two bytes
	// on the wire, but a whole struct in memory.
	messageBytes = 64
	// numberBytes estimates the encoding of a call without its strings.
	numberBytes = 32
)

// The lanes.
const (
	renewals = iota
	others
	lanes
)

// Inbox holds the inputs that wait for the event loop. It is not safe for concurrent use.
type Inbox struct {
	events []core.Input
	queues [lanes]share.Queue[entry]
	bytes  [lanes]share.Pool[string]
	// renewalCredit is the number of bytes that renewals may take before the other lane has its next turn. It carries
	// over from one batch to the next, so that neither lane gains from inputs that are larger than a batch.
	renewalCredit int
}

// A Sender is one stream of a client. Its zero value is ready to use.
type Sender struct {
	lanes [lanes]struct {
		// account is the account under which the stream's inputs are queued in this lane. It changes only while none of
		// them is queued, so that the inputs stay in order if the stream's account changes.
		account   string
		queued    int
		uncharged int // the queued inputs for which the account had no room
	}
	abortBytes  int // of the queued inputs that have only the aborts of an overflow
	blocking    int // the queued inputs that block the sender
	onUnblocked []func()
}

// Blocked reports whether the sender must post no further call; see Inbox.Post.
func (s *Sender) Blocked() bool { return s.blocking > 0 }

// OnUnblocked registers f, which Take calls when it unblocks the sender. f must not use the Inbox.
func (s *Sender) OnUnblocked(f func()) { s.onUnblocked = append(s.onUnblocked, f) }

type entry struct {
	core.Input
	from            *Sender
	bytes           int
	charged, blocks bool
	onlyAborts      bool // its other calls have overflowed
	at              core.Time
}

// New returns an empty Inbox.
func New() *Inbox {
	b := &Inbox{renewalCredit: batchBytes}
	for lane := range lanes {
		b.bytes[lane].Capacity = maxBytes
	}
	return b
}

// Len returns the number of waiting inputs.
func (b *Inbox) Len() int { return len(b.events) + b.queues[renewals].Len() + b.queues[others].Len() }

// Events returns the number of waiting inputs that PostEvent has queued.
func (b *Inbox) Events() int { return len(b.events) }

// PostEvent queues an input that does not wait in a lane. The input precedes all inputs that are posted later.
func (b *Inbox) PostEvent(in core.Input) { b.events = append(b.events, in) }

// Post queues an input of a client's stream, and takes ownership of its calls, whose Bytes it sets. An input without
// calls is charged to in.Caller. An input may open its stream only if the input has one call and is also the stream's
// last input. Any other stream must be opened with PostEvent. now is a monotonic clock.
//
// A sender may exceed its account's share of a lane by one input. If that input has renewals or is the stream's last
// input, the sender is Blocked until the input is taken. A sender with other calls must stay able to post its next
// renewal, so Post instead returns the calls for which there is no room. The caller must reject those calls.
//
// An abort has no reply by which to reject it, and no client repeats it. Aborts are therefore always queued, and block
// the sender only beyond maxAbortBytes.
func (b *Inbox) Post(from *Sender, in core.Input, now core.Time) (overflow []*core.Call) {
	var renewing []*core.Call
	for _, c := range in.Calls {
		c.Bytes = CallBytes(c)
		if c.IsRenewal() {
			renewing = append(renewing, c)
		}
	}
	e := entry{Input: in, from: from, at: now}
	if len(renewing) > 0 {
		first := e
		if len(renewing) == len(in.Calls) {
			b.push(renewals, first)
			return nil
		}
		first.Calls, first.Last = renewing, false
		b.push(renewals, first)
		e.Calls = slices.DeleteFunc(in.Calls, (*core.Call).IsRenewal)
	}
	if from.lanes[others].uncharged > 0 && len(e.Calls) > 0 && !e.Last {
		overflow = slices.DeleteFunc(slices.Clone(e.Calls), func(c *core.Call) bool { return c.Abort })
		e.Calls, e.onlyAborts = slices.DeleteFunc(e.Calls, func(c *core.Call) bool { return !c.Abort }), true
		if len(e.Calls) == 0 {
			return overflow
		}
		e.Calls = slices.Clone(e.Calls) // the entry is not charged for the capacity of the frame
	}
	b.push(others, e)
	return overflow
}

func (b *Inbox) push(lane int, e entry) {
	account := e.Caller
	if len(e.Calls) > 0 {
		account = cmp.Or(e.Calls[0].Account(), account)
	}
	e.bytes = inputBytes
	for _, c := range e.Calls {
		e.bytes += c.Bytes
	}
	sent := &e.from.lanes[lane]
	if sent.queued == 0 {
		sent.account = account
	}
	sent.queued++
	e.charged = b.bytes[lane].Take(sent.account, int64(e.bytes))
	if e.onlyAborts {
		e.from.abortBytes += e.bytes
	}
	e.blocks = !e.charged && (lane == renewals || e.Last || e.from.abortBytes > maxAbortBytes)
	if !e.charged {
		sent.uncharged++
	}
	if e.blocks {
		e.from.blocking++
	}
	b.queues[lane].Push(sent.account, e)
}

// Take removes the next batch. It reuses the memory of the previous batch.
func (b *Inbox) Take(previous []core.Input, now core.Time) (batch []core.Input) {
	batch, b.events = b.events, previous[:0]
	for left := batchBytes; left > 0 && b.Len() > 0; {
		lane := b.nextLane()
		var taken entry
		b.queues[lane].Serve(0, 1, func(e *entry) (work int, done bool) {
			taken = *e
			taken.Waited = now - e.at
			return e.bytes, true
		})
		b.remove(lane, &taken)
		if other := lanes - 1 - lane; taken.Last && taken.from.lanes[other].queued > 0 {
			// The core would end the stream without the calls that this input has overtaken.
			end := core.Input{Kind: core.StreamFrame, Stream: taken.Stream, Last: true}
			end.Caller, taken.Last = taken.from.lanes[other].account, false
			b.push(other, entry{Input: end, from: taken.from, at: now})
		}
		batch, left = append(batch, taken.Input), left-taken.bytes
	}
	return batch
}

// nextLane returns the lane whose turn it is. At least one lane must have an input.
func (b *Inbox) nextLane() int {
	if b.queues[renewals].Len() == 0 || b.queues[others].Len() == 0 {
		b.renewalCredit = batchBytes // a lane saves no turns while it is empty, but renewals have a head start
	}
	if b.queues[renewals].Len() > 0 && b.renewalCredit > 0 {
		return renewals
	}
	return others
}

// remove accounts for an input that has left its lane.
func (b *Inbox) remove(lane int, e *entry) {
	if lane == renewals {
		b.renewalCredit -= e.bytes
	} else {
		b.renewalCredit += renewalWeight * e.bytes
	}
	sent := &e.from.lanes[lane]
	sent.queued--
	if e.onlyAborts {
		e.from.abortBytes -= e.bytes
	}
	if e.charged {
		b.bytes[lane].Charge(sent.account, -int64(e.bytes))
		return
	}
	sent.uncharged--
	if e.blocks {
		e.from.blocking--
	}
	if !e.from.Blocked() {
		for _, f := range e.from.onUnblocked {
			f()
		}
		e.from.onUnblocked = nil
	}
}

// SampleResources samples the memory of each lane; see [share.Pool.Sample].
func (b *Inbox) SampleResources() (samples []share.Sample) {
	for lane := range lanes {
		samples = append(samples, b.bytes[lane].Sample("gateway_inbox", func(account string) string { return account }))
	}
	return samples
}

// CallBytes estimates the memory of a call and its work in the event loop. Decoding has discarded unknown fields,
// except among the options of an acquire. A valid session token is short, and costs the loop nothing.
func CallBytes(c *core.Call) int {
	switch r := c.Request.(type) { // proto.Size is too slow for the frequent calls
	case *lockv1.AcquireRequest:
		if c.Session() != nil {
			return messageBytes + numberBytes + len(r.Name) + r.Options.EncodedSize() + len(r.RequestId)
		}
	case *lockv1.ReleaseRequest:
		if c.Session() != nil || r.SessionId == "" {
			return messageBytes + numberBytes + len(r.Name) + len(r.RequestId)
		}
	case *lockv1.KeepAliveRequest:
		return messageBytes*(1+len(r.Tags)+len(r.Holds)) + proto.Size(r)
	case *lockv1.CloseSessionRequest:
		return messageBytes*(1+len(r.Tags)+len(r.Names)) + proto.Size(r)
	}
	return messageBytes + proto.Size(c.Request)
}
