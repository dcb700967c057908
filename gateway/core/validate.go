package core

import (
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

func checkName(name string) *lockv1.Failure {
	if f := checkNotHandle("name", name); f != nil {
		return f
	}
	err := shard.ValidateName(name)
	if err == nil {
		return nil
	}
	var rule *shard.RuleError
	if errors.As(err, &rule) {
		f := invalid("name", rule.Rule)
		f.Message = err.Error()
		return f
	}
	return invalid("name", err.Error())
}

func checkNotHandle(field, name string) *lockv1.Failure {
	err := lockv1.CheckNotHandle(name)
	if err == nil {
		return nil
	}
	f := invalid(field, "must not be the handle of a reservation")
	f.Message = err.Error()
	return f
}

// checkText validates text that is shown to admins: 1 to maxBytes bytes of UTF-8 without control, invisible or text
// direction characters, which would let one client pose as another.
func checkText(field, s string, maxBytes int) *lockv1.Failure {
	switch {
	case s == "" || len(s) > maxBytes || !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl):
		return invalid(field, fmt.Sprintf("must be 1 to %d bytes of UTF-8 without control characters", maxBytes))
	case strings.ContainsFunc(s, isInvisible):
		i := strings.IndexFunc(s, isInvisible)
		r, _ := utf8.DecodeRuneInString(s[i:])
		return invalid(field, fmt.Sprintf("must not contain invisible or text direction characters (%U at byte %d)",
			r, i))
	}
	return nil
}

// CheckReason returns the rejection of the reason of an audited call, or nil.
func CheckReason(text string) *lockv1.Failure {
	return checkText("reason", text, lockv1.MaxReasonBytes)
}

// isInvisible matches format characters (zero-width characters, direction marks, tags), line and paragraph
// separators, and blank glyphs.
func isInvisible(r rune) bool {
	switch r {
	case 0x034f, 0x115f, 0x1160, 0x17b4, 0x17b5, 0x2800, 0x3164, 0xffa0:
		return true
	}
	return unicode.In(r, unicode.Cf, unicode.Zl, unicode.Zp)
}

// checkTTL returns the requested TTL, or the default if ms is nil.
func checkTTL(ms *uint64) (time.Duration, *lockv1.Failure) {
	if ms == nil {
		return lockv1.DefaultTTL, nil
	}
	if *ms < millis(lockv1.MinTTL) || *ms > millis(lockv1.MaxTTL) {
		return 0, invalid("ttl_ms", fmt.Sprintf("must be %d to %d (is %d); omit it for the default of %d",
			millis(lockv1.MinTTL), millis(lockv1.MaxTTL), *ms, millis(lockv1.DefaultTTL)))
	}
	return time.Duration(*ms) * time.Millisecond, nil
}

func checkMillis(field string, ms uint64, limit time.Duration) *lockv1.Failure {
	if ms > millis(limit) {
		return invalid(field, fmt.Sprintf("must be 0 to %d (is %d)", millis(limit), ms))
	}
	return nil
}

func checkPositive(field string, n, limit uint64) *lockv1.Failure {
	if n == 0 || n > limit {
		return invalid(field, fmt.Sprintf("must be 1 to %d (is %d)", limit, n))
	}
	return nil
}

func checkToken(token uint64) *lockv1.Failure {
	if token == 0 {
		return invalid("token", "must be set to the fencing token of the grant")
	}
	if token > lockv1.MaxToken {
		return invalid("token", fmt.Sprintf("must be 1 to %d (is %d)", uint64(lockv1.MaxToken), token))
	}
	return nil
}

// acquireParams are the validated fields of an acquire.
type acquireParams struct {
	name        string
	mode        lockv1.Mode
	permits     uint32
	limit       uint32
	waitMS      uint64
	options     shard.Options
	poll        bool
	provisional bool
}

// matches reports whether q is a valid retry of p under the same request ID. A poll may change its wait.
func (p acquireParams) matches(q acquireParams) bool {
	if p.poll {
		q.waitMS = p.waitMS
	}
	return p == q
}

func checkAcquire(m *lockv1.AcquireRequest) (acquireParams, *lockv1.Failure) {
	permits, limit := m.Permits, m.Limit
	p := acquireParams{
		name: m.GetName(), mode: m.GetMode(), permits: 1, waitMS: m.GetWaitMs(),
		poll: m.GetPoll(), provisional: m.GetProvisional(),
	}
	if f := checkName(p.name); f != nil {
		return p, f
	}
	switch p.mode {
	case lockv1.Mode_MODE_UNSPECIFIED:
		p.mode = lockv1.Mode_MODE_EXCLUSIVE
	case lockv1.Mode_MODE_EXCLUSIVE, lockv1.Mode_MODE_SHARED, lockv1.Mode_MODE_COUNTED:
	default:
		return p, invalid("mode", fmt.Sprintf("must be exclusive (1), shared (2) or counted (3) (is %d)", p.mode))
	}
	if p.mode == lockv1.Mode_MODE_COUNTED {
		if limit != nil && (*limit == 0 || *limit > lockv1.MaxPermits) {
			return p, invalid("limit", fmt.Sprintf("must be 1 to %d, or omitted if a setting has the limit (is %d)",
				lockv1.MaxPermits, *limit))
		}
		p.limit = m.GetLimit()
		if permits != nil {
			p.permits = *permits
		}
		if most := cmp.Or(p.limit, lockv1.MaxPermits); p.permits == 0 || p.permits > most {
			bound := fmt.Sprint(most)
			if p.limit != 0 {
				bound = "limit, which is " + bound
			}
			return p, invalid("permits", fmt.Sprintf("must be 1 to %s (is %d)", bound, p.permits))
		}
	} else {
		if limit != nil {
			return p, invalid("limit", "is for counted locks only; set mode to counted or omit this field")
		}
		if permits != nil && (*permits != 1 || m.Mode == lockv1.Mode_MODE_UNSPECIFIED) {
			return p, invalid("permits", "is for counted locks only; set mode to counted or omit this field")
		}
	}
	var badOptions *lockv1.Failure
	p.options, badOptions = encodeOptions(m.Options, p.mode)
	err := p.options.ValidateReservation(shard.Mode(p.mode), p.waitMS > 0 || p.poll || p.provisional)
	if rule, ok := errors.AsType[*shard.RuleError](err); ok {
		return p, invalid(rule.Field, rule.Rule)
	}
	switch f := cmp.Or(checkMillis("wait_ms", p.waitMS, lockv1.MaxWait), badOptions); {
	case f != nil:
		return p, f
	case m.Tier == lockv1.Tier_TIER_FAST && !p.provisional: // see fastTable.tokenOf
	case m.Seq == 0 && (p.provisional || m.Token != nil):
		return p, invalid("seq", "is required with provisional or token")
	case m.Token != nil:
		return p, checkToken(*m.Token)
	}
	return p, nil
}

// checkRequestID decodes 32 hexadecimal digits, which must not all be zero.
func checkRequestID(s string) ([]byte, *lockv1.Failure) {
	id, err := hex.DecodeString(s)
	if err != nil || len(id) != 16 || strings.Trim(s, "0") == "" {
		return nil, invalid("request_id", "must be 32 hexadecimal digits, not all zero")
	}
	return id, nil
}

// acquireID identifies an acquire across its caller's retries. At most one field is set.
type acquireID struct {
	seq       uint64
	requestID [16]byte
}

// checkNonce validates the nonce of an acquire or a cancel.
func checkNonce(nonce, seq uint64) *lockv1.Failure {
	if nonce != 0 && seq == 0 {
		return invalid("seq", "must be set when nonce is")
	}
	return checkWatermark("nonce", nonce)
}

// checkAcquireID validates the fields that identify an acquire. It returns the zero value if none is set.
func checkAcquireID(seq, firstIncompleteSeq uint64, requestID string) (id acquireID, f *lockv1.Failure) {
	switch {
	case seq > lockv1.MaxSeq:
		return id, invalid("seq", fmt.Sprintf("must be 1 to %d (is %d)", uint64(lockv1.MaxSeq), seq))
	case firstIncompleteSeq > lockv1.MaxSeq:
		return id, checkWatermark("first_incomplete_seq", firstIncompleteSeq)
	case seq != 0 && requestID != "":
		return id, invalid("request_id", "must not be set together with seq")
	case seq == 0 && firstIncompleteSeq != 0:
		return id, invalid("seq", "must be set when first_incomplete_seq is")
	case requestID == "":
		return acquireID{seq: seq}, nil
	}
	raw, f := checkRequestID(requestID)
	copy(id.requestID[:], raw)
	return id, f
}

func checkWatermark(field string, seq uint64) *lockv1.Failure {
	if seq > lockv1.MaxSeq {
		return invalid(field, fmt.Sprintf("must be 0 to %d (is %d)", uint64(lockv1.MaxSeq), seq))
	}
	return nil
}

// checkCount bounds the length of a list in a request.
func checkCount(field string, n, limit int) *lockv1.Failure {
	if n > limit {
		return invalid(field, fmt.Sprintf("must have at most %d entries (has %d)", limit, n))
	}
	return nil
}

// checkPageToken decodes a page token into the last name of the previous page.
func checkPageToken(s string) (string, *lockv1.Failure) {
	after, err := base64.RawURLEncoding.DecodeString(s)
	// Re-encode to reject line breaks and nonzero padding bits, which the decoder ignores.
	if err != nil || base64.RawURLEncoding.EncodeToString(after) != s ||
		len(after) > 0 && checkName(string(after)) != nil {
		return "", invalid("page_token", "must be empty or the next_page_token of a previous response")
	}
	return string(after), nil
}

// checkSessionHex decodes a session ID in the format of SessionInfo.id.
func checkSessionHex(s string) (id shard.SessionID, f *lockv1.Failure) {
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(id) {
		return id, invalid("id", "must be 32 hexadecimal digits, as returned by ListSessions")
	}
	return shard.SessionID(b), nil
}

// newIdentity validates a request to open a session and returns the session's identity.
func (e *env) newIdentity(owner shard.Owner, client string, ttlMS *uint64) (Identity, *lockv1.Failure) {
	if f := checkText("client", client, lockv1.MaxClientBytes); f != nil {
		return Identity{}, f
	}
	ttl, f := checkTTL(ttlMS)
	if f != nil {
		return Identity{}, f
	}
	if !e.routes.HasMap() {
		return Identity{}, route.NoMap()
	}
	session := shard.NewSessionID(owner, e.cfg.Random(), e.cfg.Random())
	return Identity{Cluster: e.routes.ClusterID, Session: session, TTL: ttl, Client: client}, nil
}

// checkSession returns the session of a token, provided that this cluster has issued the token.
func (e *env) checkSession(token *sessionToken) (*Identity, *lockv1.Failure) {
	if token == noToken {
		return nil, errNoSession
	}
	err := token.err
	if err == nil && token.Cluster != e.routes.ClusterID {
		if !e.routes.HasMap() {
			return nil, route.NoMap()
		}
		// A rebuilt cluster may reuse the key, but it has none of the session's holds.
		err = fmt.Errorf("from cluster %s, but this gateway serves cluster %s", token.Cluster, e.routes.ClusterID)
	}
	if err != nil {
		return nil, fail(codes.InvalidArgument, reason.SessionInvalid, "session_id",
			"must be a session token issued by this cluster", "session_id is "+err.Error())
	}
	return &token.Identity, nil
}

// errNoSession is shared, because every call that needs no session would otherwise allocate it.
var errNoSession = invalid("session_id", "must be set; OpenSession returns one")
