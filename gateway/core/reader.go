package core

import (
	"cmp"
	"errors"

	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// A Call is one request of a client. Its sender sets the exported fields, and then passes it to Reader.Prepare.
type Call struct {
	// ID is chosen by the client. It must differ from the IDs of the stream's other incomplete calls.
	ID uint64
	// Abort marks a Call that has no request and gets no reply. It abandons the incomplete call with the same ID.
	Abort    bool
	FailFast bool // as in lockv1.Call
	// Blocking is set if the sender serves the call in a goroutine. The Core only admits it; see Output.Blocking.
	Blocking bool
	// Request belongs to a unary method of LockService. The Core may modify it.
	Request  proto.Message
	Deadline Time // 0 if the call has none
	// OverQuota is a quota's rejection of an acquire, cancel or release. A quota must not cost a client its lock or
	// queue position. Unless it is the first attempt of an acquire, the call is therefore sent to its leader, which
	// rejects it only if it concerns no hold or wait. The Core sets the field itself in the case of G16.
	OverQuota *lockv1.Failure
	// OtherOwners are the owners, besides the Reader's, whose holds and reservations the caller may release, change and
	// claim. The Core does not modify them.
	OtherOwners []uint64
	// Bytes and State belong to the sender.
	Bytes int
	State any

	reader  *Reader
	token   *sessionToken // nil if the request has no field session_id
	account string
	size    int // of the encoded request
	// generatedID is set if the gateway chose the acquire's request ID. Only this gateway can then cancel it (G8).
	generatedID bool
	replied     bool // it has had a reply, which may be an interim reply
}

// Session returns the content of the call's session token, or nil if the call has no token with a valid signature.
func (c *Call) Session() *Identity {
	if c.token == nil || c.token.err != nil {
		return nil
	}
	return &c.token.Identity
}

// Account returns what the call is charged to: the caller's identity or, without access control, the client name of
// its session or else the caller's address.
func (c *Call) Account() string { return c.account }

// ChargeTo replaces the account that Prepare has selected.
func (c *Call) ChargeTo(account string) { c.account = account }

// IsRenewal reports whether a lease depends on the call's being served promptly.
func (c *Call) IsRenewal() bool {
	switch c.Request.(type) {
	case *lockv1.KeepAliveRequest, *lockv1.ExtendRequest:
		return true
	}
	return false
}

// IsUpkeep reports whether the call renews or frees locks (G14).
func (c *Call) IsUpkeep() bool {
	switch c.Request.(type) {
	case *lockv1.KeepAliveRequest, *lockv1.ExtendRequest, *lockv1.SetMinHoldRequest, *lockv1.ReleaseRequest,
		*lockv1.CancelRequest, *lockv1.CloseSessionRequest, *lockv1.ForceReleaseRequest, *lockv1.TakeOverRequest,
		*lockv1.RevokeSessionRequest:
		return true
	}
	return false
}

// IsNewAcquire reports whether the call is an acquire that may be shed. It is false for a strict acquire that may be a
// repeat, and may thus already hold or wait (G4).
func (c *Call) IsNewAcquire() bool {
	r, ok := c.Request.(*lockv1.AcquireRequest)
	return ok && (r.FirstAttempt || isFastCall(r) || c.generatedID || r.Seq == 0 && r.RequestId == "")
}

// sessionToken is the immutable result of verifying a token.
type sessionToken struct {
	Identity
	text string
	err  error
}

var noToken = &sessionToken{err: errors.New("empty")}

// A Reader prepares the calls of one stream. It runs outside Core.Step, so that no signature is verified in the event
// loop. It is not safe for concurrent use.
type Reader struct {
	tokens TokenSigner
	caller string
	owner  shard.Owner
	latest *sessionToken // the calls of a stream nearly always name the same session
}

// NewReader returns the Reader of a stream.
//
// caller is the client's identity, or its address if owner is 0. It is recorded as the actor of a forced release or
// revocation. owner is the digest of the client's identity, or 0. It becomes part of the ID of a new session, and
// restricts a release by token to the holds of that identity.
func NewReader(tokens TokenSigner, caller string, owner shard.Owner) *Reader {
	return &Reader{tokens: tokens, caller: caller, owner: owner, latest: noToken}
}

// Prepare verifies the call's session token, and selects its account.
func (r *Reader) Prepare(c *Call) {
	var client string
	switch request := c.Request.(type) {
	case *lockv1.OpenSessionRequest:
		if shard.ValidateClient(request.Client) == nil {
			client = request.Client
		}
	case interface{ GetSessionId() string }:
		c.token = r.verify(request.GetSessionId())
		client = c.token.Client
	}
	if client == "" { // an Extend or a read is charged like the stream's other calls
		client = r.latest.Client
	}
	c.reader, c.account, c.size = r, r.caller, codec.Size(c.Request)
	if r.owner == 0 {
		c.account = cmp.Or(client, r.caller)
	}
}

func (r *Reader) verify(text string) *sessionToken {
	switch text {
	case "":
		return noToken
	case r.latest.text:
		return r.latest
	}
	id, err := r.tokens.Verify(text)
	if err != nil {
		return &sessionToken{err: err}
	}
	r.latest = &sessionToken{Identity: id, text: text}
	return r.latest
}
