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
)

// Time is the monotonic time since the gateway started.
type Time = time.Duration

// StreamID identifies a client's session stream. IDs are never reused.
type StreamID uint64

// CallID identifies a unary call. IDs are below 2^63, and never reused.
type CallID uint64

// Kind is the kind of an Input.
type Kind uint8

// Kinds of input. Each comment ends with the fields of Input that the kind uses.
const (
	// StreamOpened reports a new session stream (Stream, Caller, Owner).
	StreamOpened Kind = iota + 1
	// StreamFrame delivers a frame from a client (Stream, Frame, Rejections).
	StreamFrame
	// StreamHalfClosed reports that the client has finished sending. The stream ends with OK once all its calls
	// have completed (Stream).
	StreamHalfClosed
	// StreamClosed reports that the client cancelled the stream or the connection failed (Stream).
	StreamClosed
	// CallStarted reports a new unary call (Call, Caller, Owner, Request, Deadline, GeneratedID, OverQuota,
	// FailFast).
	CallStarted
	// CallDisconnected reports that the caller disconnected. A call that has no response yet fails with CANCELLED
	// (Call).
	CallDisconnected
	// CallUndelivered reports that the response to an acquire with a gateway-generated request ID could not be written
	// (Request: the AcquireRequest, including that ID; Caller, Owner).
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
	// Shutdown ends all streams, and makes the Core reject new streams, acquires and blocking Describes.
	Shutdown
	// FastDone delivers the outcome of a FastCall (Fast).
	FastDone
)

// Input is one event for Core.Step. Kind determines which other fields are used.
type Input struct {
	Kind     Kind
	Stream   StreamID
	Frame    *lockv1.SessionRequest
	Call     CallID
	Request  any  // a *lockv1.XxxRequest
	Deadline Time // 0 if the call has none
	// Rejections is nil, or has the middleware's verdict on each call of Frame, where nil admits the call. A quota's
	// rejection of an acquire, cancel or release is treated like OverQuota.
	Rejections []*lockv1.Failure
	// Caller is the client's identity, or its address if Owner is 0. It is recorded as the actor of a forced release or
	// revocation.
	Caller string
	// Owner is the digest of the client's identity, or 0. It becomes part of the ID of a new session, and
	// restricts a release by token to the holds of that identity.
	Owner shard.Owner
	// OverQuota is a quota's rejection of an acquire, cancel or release. A quota must not cost a client its lock or
	// queue position. Unless it is the first attempt of an acquire, the call is therefore sent to its leader, which
	// rejects it only if it concerns no hold or wait.
	OverQuota *lockv1.Failure
	// GeneratedID is set if the gateway generated the acquire's request ID because the caller supplied none.
	GeneratedID bool
	FailFast    bool // as in lockv1.Call
	Node        uint64
	Response    *nodev1.ExchangeResponse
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
	Results []CallResult
	Fast    []FastCall
	// FastOutcomes is for statistics only.
	FastOutcomes []FastOutcome
}

// FastOutcome describes a finished operation of the fast tier.
type FastOutcome struct {
	// Verb may be invalid if Failure is set.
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
	Result  *lockv1.FastResult
	Failure *lockv1.Failure
}

// StreamSend is one frame to a client. If End is set, the stream is then closed with status Failure, or OK if that is
// nil.
type StreamSend struct {
	Stream  StreamID
	Account string // that the stream is charged to
	Replies []*lockv1.Reply
	Renew   bool // as in SessionResponse
	End     bool
	Failure *lockv1.Failure
	// Wasted counts the replies to calls that cost the cluster time and that no quota can stop: those that a leader
	// has rejected after Input.Rejections did, and the fast operations that were rejected or had an obsolete token.
	Wasted int
}

// CallResult is the result of a unary call.
type CallResult struct {
	Call     CallID
	Response any // a *lockv1.XxxResponse, or nil if Failure is set
	Failure  *lockv1.Failure
}

// Reset empties the output and keeps its buffers.
func (o *Output) Reset() {
	clear(o.Nodes)
	clear(o.Streams)
	clear(o.Results)
	clear(o.Fast)
	clear(o.FastOutcomes)
	*o = Output{Output: route.Output{Nodes: o.Nodes[:0], DropNodes: o.DropNodes[:0]},
		Streams: o.Streams[:0], Results: o.Results[:0], Fast: o.Fast[:0],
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
	// Ops limits three kinds of incomplete calls on streams, each separately: acquires, KeepAlives, and releases and
	// cancels. The default is 262,144.
	Ops int
	// Calls limits three kinds of unary calls, each separately: KeepAlives, the other calls that renew or free locks,
	// and the rest. The default is 20,000.
	Calls int
}

// Streams returns the number of session streams that may stay open between their calls.
func (l Limits) Streams() int { return 2 * l.Sessions }

// WithDefaults returns l with defaults in place of zero or negative fields.
func (l Limits) WithDefaults() Limits {
	return Limits{
		Sessions: cmp.Or(max(l.Sessions, 0), 20_000),
		Ops:      cmp.Or(max(l.Ops, 0), 262_144),
		Calls:    cmp.Or(max(l.Calls, 0), 20_000),
	}
}

// Sizes of frames and pages. The Core enforces them, and the bounds in package lockv1, for gRPC and HTTP alike.
const (
	MaxFrameCalls   = 1024
	DefaultPageSize = 100
	MaxPageSize     = 1000
	DefaultSessions = 1000
	MaxSessions     = 10_000
)
