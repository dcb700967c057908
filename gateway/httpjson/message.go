package httpjson

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file has the messages of a socket; see docs/reference/client-protocol.md.

const (
	// maxMessage bounds a client's message in bytes.
	maxMessage = 2 << 20
	// idBits keeps an ID exact in every JSON library.
	idBits = 53
)

var methodNames = strings.Join(slices.Sorted(maps.Keys(endpointByName)), ", ")

// envelope is one element of a client's message. It shares the message's memory.
type envelope struct {
	id              uint64 // 0 if it is missing or invalid
	method          []byte
	body            validJSON
	abort, failFast bool
	// stray is the name of a member that is unknown or has the wrong type, or nil.
	stray []byte
}

func parseEnvelope(element validJSON) (e envelope) {
	if !element.isObject() {
		return e
	}
	for name, v := range element.members() {
		isTrue, isFalse := string(v) == "true", string(v) == "false"
		switch {
		case string(name) == "id":
			if id, err := strconv.ParseUint(string(v), 10, idBits); err == nil {
				e.id = id
			}
		case string(name) == "method" && v.isString():
			e.method = v.unquote()
		case string(name) == "body":
			e.body = v
		case string(name) == "abort" && (isTrue || isFalse):
			e.abort = isTrue
		case string(name) == "fail_fast" && (isTrue || isFalse):
			e.failFast = isTrue
		default:
			e.stray = name
		}
	}
	return e
}

// authorizationOf returns the credential in an element that has no ID, or "".
func authorizationOf(element validJSON) string {
	if element.isObject() {
		for name, v := range element.members() {
			if string(name) == "authorization" && v.isString() {
				return string(v.unquote())
			}
		}
	}
	return ""
}

func (e *envelope) isRenewal() bool {
	return string(e.method) == "KeepAlive" || string(e.method) == "Extend"
}

// decode returns the call, which does not retain the message.
func (e *envelope) decode() api.Call {
	c := api.Call{ID: e.id, Abort: e.abort, FailFast: e.failFast}
	if e.abort {
		return c
	}
	target, err := e.endpoint()
	if err == nil {
		req, fs := target.newRequest()
		if err = fs.decode(e.body); err == nil {
			c.Request = req
		}
	}
	c.Invalid = lockv1.FailureOf(err)
	return c
}

// endpoint checks a call as far as that is possible without decoding its body.
func (e *envelope) endpoint() (endpoint, error) {
	target, ok := endpointByName[string(e.method)]
	switch {
	case e.stray != nil:
		return target, invalid(clip(string(e.stray)), fmt.Sprintf("invalid member %q; a call has an id, a method "+
			"(a string), a body, and optionally fail_fast (true or false)", clip(string(e.stray))))
	case !ok:
		return target, status.Errorf(codes.NotFound, "no such call %q; the methods are %s",
			clip(string(e.method)), methodNames)
	case e.body == nil:
		return target, fieldError("body", "is required; use {} for a call without fields")
	case int64(len(e.body)) > target.maxBody():
		return target, errBodyTooLarge(target.maxBody())
	}
	return target, nil
}

// appendFrame encodes a frame, which must not be empty, as one message.
func appendFrame(b []byte, f api.Frame) []byte {
	b = append(b, '[')
	if f.WantCredential {
		b = append(b, `{"want_credential":true},`...)
	}
	for _, token := range f.Renew {
		b = append(object{{"renew", token}}.appendTo(b), ',')
	}
	for i := range f.Replies {
		b = appendReply(b, &f.Replies[i])
		if i == 0 && f.Window != 0 { // a client may reject an unknown kind of element, but ignores an unknown key
			b = append(strconv.AppendUint(append(b[:len(b)-1], `,"window":`...), uint64(f.Window), 10), '}')
		}
		b = append(b, ',')
	}
	b[len(b)-1] = ']'
	return b
}

func appendReply(b []byte, r *core.Reply) []byte {
	code, body := http.StatusOK, object(nil)
	if r.Failure != nil {
		code, body = failureOut(r.Failure)
	} else {
		body = endpointByName[api.MethodOf(r.Call.Request).Name()].encode(r.Call.Request, r.Response)
	}
	b = strconv.AppendUint(append(b, `{"id":`...), r.Call.ID, 10)
	b = strconv.AppendInt(append(b, `,"status":`...), int64(code), 10)
	if r.More {
		b = append(b, `,"more":true`...)
	}
	return append(body.appendTo(append(b, `,"body":`...)), '}')
}
