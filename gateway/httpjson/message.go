package httpjson

import (
	"fmt"
	"net/http"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file has the messages of a socket; see docs/reference/client-protocol.md.

const (
	// maxMessage bounds a client's message in bytes.
	maxMessage = 2 << 20
	// batchBytes bounds a message with several replies, and thus what a renewal's reply can find ahead of it.
	batchBytes = 64 << 10
	// idBits keeps an ID exact in every JSON library.
	idBits = 53
)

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

// priority follows the classes of calls for which the core has separate limits.
func (e envelope) priority() connlimit.Priority {
	switch string(e.method) {
	case "KeepAlive", "Extend":
		return connlimit.Renewal
	case "Release", "Cancel", "CloseSession", "SetMinHold":
		return connlimit.Upkeep
	}
	return connlimit.NewWork
}

// endpoint checks a call as far as that is possible without decoding its body.
func (e envelope) endpoint() (endpoint, error) {
	target, ok := endpointByName[string(e.method)]
	switch {
	case e.stray != nil:
		return target, invalid("", fmt.Sprintf("invalid member %q; a call has an id, a method (a string), a body, "+
			"and optionally fail_fast (true or false)", clip(string(e.stray))))
	case !ok:
		return target, status.Errorf(codes.NotFound, "no such call %q", clip(string(e.method)))
	case int64(len(e.body)) > target.maxBody():
		return target, errBodyTooLarge(target.maxBody())
	}
	return target, nil
}

// encodeReply returns a message with one reply, which has the body unless there is an error.
func encodeReply(id uint64, body object, err error) []byte {
	code := http.StatusOK
	if err != nil {
		code, body = failureOut(lockv1.FailureOf(err))
	}
	b := strconv.AppendUint(append(make([]byte, 0, 256), `[{"id":`...), id, 10)
	b = strconv.AppendInt(append(b, `,"status":`...), int64(code), 10)
	return append(body.appendTo(append(b, `,"body":`...)), "}]"...)
}

// backlog has the messages that wait to be written. The zero value is empty.
type backlog struct{ renewals, others [][]byte }

func (b *backlog) empty() bool { return len(b.renewals)+len(b.others) == 0 }

// push adds the result of encodeReply, if possible to the last message of its priority. It returns by how many bytes
// the capacity of the messages has grown.
func (b *backlog) push(reply []byte, p connlimit.Priority) (growth int) {
	queue := &b.others
	if p == connlimit.Renewal {
		queue = &b.renewals
	}
	last := len(*queue) - 1
	if last < 0 || len((*queue)[last])+len(reply) > batchBytes {
		*queue = append(*queue, reply)
		return cap(reply)
	}
	message := (*queue)[last]
	message[len(message)-1] = ','
	(*queue)[last] = append(message, reply[1:]...)
	return cap((*queue)[last]) - cap(message)
}

// pop removes the next message. The backlog must not be empty.
func (b *backlog) pop() (message []byte) {
	queue := &b.others
	if len(b.renewals) > 0 {
		queue = &b.renewals
	}
	message, (*queue)[0] = (*queue)[0], nil
	*queue = (*queue)[1:]
	if len(*queue) == 0 {
		*queue = nil
	}
	return message
}
