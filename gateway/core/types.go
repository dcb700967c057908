package core

import (
	"cmp"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// Time is the monotonic time since the gateway started.
type Time = time.Duration

// StreamID identifies a client's stream. IDs are never reused.
type StreamID uint64

// Kind is the kind of an Input.
type Kind uint8

// Kinds of input. Each comment ends with the fields of Input that the kind uses.
const (
	// StreamOpened reports a new stream. It may come with the stream's first frame (Stream, Caller, Calls, Last,
	// Waited).
	StreamOpened Kind = iota + 1
	// StreamFrame delivers a client's calls. If the stream has ended, they fail with CANCELLED (Stream, Calls, Last,
	// Waited).
	StreamFrame
	// StreamClosed reports that the client cancelled the stream or the connection failed (Stream).
	StreamClosed
	// CallServed delivers the result of a call from Output.Blocking (Reply).
	CallServed
	// CallUndelivered reports that a reply for which NeedsUndo is true could not be written (Reply).
	CallUndelivered
	// NodeUp reports that a stream to a node was opened (Node).
	NodeUp
	// NodeDown reports that the stream to a node failed (Node).
	NodeDown
	// NodeFrame delivers a frame from a node (Node, Response, RTT).
	NodeFrame
	// MapUpdate delivers a placement map (Map, Router).
	MapUpdate
	// Tick reports that the time returned by Core.Next has been reached.
	Tick
	// Shutdown makes the Core fail the calls that wait, and end each stream after its other calls. From then on it
	// serves only the calls of streams that do not last, and of those no acquire or blocking Describe.
	Shutdown
	// FastDone delivers the outcome of a FastCall (Fast).
	FastDone
)

// Input is one event for Core.Step. Kind determines which other fields are used.
type Input struct {
	Kind   Kind
	Stream StreamID
	// Caller is as in NewReader.
	Caller string
	// Calls must have passed Reader.Prepare. The Core owns each call until its final reply.
	Calls []*Call
	// Last is set if the client will start no further call. The stream ends with OK once its calls are complete.
	Last bool
	// Waited is how long the calls have waited for the event loop.
	Waited   time.Duration
	Reply    *Reply
	Node     uint64
	Response *nodev1.ExchangeResponse
	// RTT is the smoothed RTT to the node, or 0 if unknown.
	RTT    time.Duration
	Map    *placementv1.Map
	Router Router
	Fast   *FastReply
}

// Router maps lock names to shards according to one placement map.
type Router = route.Router

// NodeSend is one frame to a node. Its messages must not be modified.
type NodeSend = route.NodeSend

// Output collects the effects of one or more steps. The caller executes them and then calls Reset.
type Output struct {
	// Output has the frames to nodes, the node streams to reopen, and the request for a newer map.
	route.Output
	// Streams has at most one frame per client stream.
	Streams []StreamSend
	// Undeliverable has the final replies to the calls of streams that have ended.
	Undeliverable []Reply
	// Blocking has the admitted calls with Call.Blocking. The caller must report each result with a CallServed input.
	Blocking []*Call
	Fast     []FastCall
	// FastOutcomes is for statistics only.
	FastOutcomes []FastOutcome
}

// FastOutcome describes a finished operation of the fast tier.
type FastOutcome struct {
	Verb fast.Verb
	// Name and Latency are zero if the gateway rejected the operation without passing it to the backend.
	Name    string
	Latency time.Duration
	OK      bool
	Failure *lockv1.Failure
}

// FastCall is an operation for the external backend of the fast tier. The caller must report its result or its failure
// with a FastDone input, within FastTimeout.
type FastCall struct {
	ID uint64
	Op fast.Op
}

// FastReply is the outcome of a FastCall. Exactly one of Result and Failure is set.
type FastReply struct {
	ID      uint64
	Result  *nodev1.FastResult
	Failure *lockv1.Failure
}

// StreamSend is one frame to a client. If End is set, the stream is then closed with status Failure, or OK if that is
// nil.
type StreamSend struct {
	Stream  StreamID
	Account string // that the stream is charged to
	Replies []Reply
	Renew   []string // as in lockv1.StreamResponse
	Window  uint32   // likewise
	End     bool
	Failure *lockv1.Failure
}

// Reply is a response to a Call. Exactly one of Response and Failure is set.
type Reply struct {
	Call     *Call
	Response proto.Message
	Failure  *lockv1.Failure
	More     bool // as in lockv1.Reply
}

// NeedsUndo reports whether the reply is a grant that its client can neither find again nor cancel (G8).
func (r *Reply) NeedsUndo() bool {
	grant, _ := r.Response.(*lockv1.AcquireResponse)
	return grant.GetGranted() && r.Call.generatedID
}

// Reset empties the output and keeps its buffers.
func (o *Output) Reset() {
	clear(o.Nodes)
	clear(o.Streams)
	clear(o.Undeliverable)
	clear(o.Blocking)
	clear(o.Fast)
	clear(o.FastOutcomes)
	*o = Output{Output: route.Output{Nodes: o.Nodes[:0], DropNodes: o.DropNodes[:0]},
		Streams: o.Streams[:0], Undeliverable: o.Undeliverable[:0], Blocking: o.Blocking[:0], Fast: o.Fast[:0],
		FastOutcomes: o.FastOutcomes[:0]}
}

// TokenSigner signs and verifies session tokens.
type TokenSigner interface {
	Mint(Identity) string
	// Verify decodes a session token. It returns an error unless the token was minted with the cluster's key.
	Verify(token string) (Identity, error)
	// Replace returns the successor of a minted or verified token whose key is being rotated out, and otherwise "".
	Replace(token string) string
}

// Identity is the content of a session token.
type Identity struct {
	// Cluster is the ID of the cluster that opened the session.
	Cluster string
	Session shard.SessionID
	TTL     time.Duration
	Client  string
}

// Config configures a Core. Tokens and Random are required.
type Config struct {
	Tokens TokenSigner
	// Random returns 64 random bits, for jitter and session IDs.
	Random func() uint64
	Limits Limits
	// Retention must equal that of the shards.
	Retention shard.Retention
	// Region is the gateway's region. If it has no shards, all shards count as local.
	Region string
	// ExternalFast passes fast operations to Output.Fast instead of the shards' leaders.
	ExternalFast bool
}

// Limits bound the state that clients can make a gateway keep. A zero field selects its default. Accounts divide each
// limit among them by the rule of package share.
type Limits struct {
	// Sessions is the number of sessions from which the gateway opens no new ones. The default is 20,000.
	Sessions int
	// Calls limits three kinds of incomplete calls, each separately: KeepAlives, the other calls that renew or free
	// locks, and the rest. A large call, or one that keeps a goroutine, counts several times. The default is 262,144.
	Calls int
}

// Streams returns the number of streams that may stay open between their calls.
func (l Limits) Streams() int { return 2 * l.Sessions }

// WithDefaults returns l with defaults in place of zero or negative fields.
func (l Limits) WithDefaults() Limits {
	return Limits{
		Sessions: cmp.Or(max(l.Sessions, 0), 20_000),
		Calls:    cmp.Or(max(l.Calls, 0), 262_144),
	}
}

// MaxFrameCalls bounds the calls in one frame of a client. The transport enforces it.
const MaxFrameCalls = 1024

// Sizes of pages. The Core enforces them, and the bounds in package lockv1, for gRPC and HTTP alike.
const (
	DefaultPageSize = 100
	MaxPageSize     = 1000
	DefaultSessions = 1000
	MaxSessions     = 10_000
)
