package httpjson

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// envelope is one element of a client's message.
type envelope struct {
	ID       uint64
	Method   string
	Body     json.RawMessage
	Abort    bool
	FailFast bool `json:"fail_fast"`
}

func (h *handler) serveSocket(conn *websocket.Conn, caller api.Caller) {
	defer conn.CloseNow()
	conn.SetReadLimit(2 << 20)
	ctx, end := context.WithCancel(context.Background())
	defer end()
	replies := make(chan object, 1024)
	go func() {
		defer end()
		writeReplies(ctx, conn, replies)
	}()
	var aborts sync.Map
	for {
		var batch []envelope
		if _, message, err := conn.Read(ctx); err != nil || json.Unmarshal(message, &batch) != nil {
			return
		}
		for _, e := range batch {
			if e.Abort {
				if abort, ok := aborts.Load(e.ID); ok {
					abort.(context.CancelFunc)()
				}
				continue
			}
			call, abort := context.WithCancel(ctx)
			aborts.Store(e.ID, abort)
			go func() {
				defer abort()
				defer aborts.Delete(e.ID)
				code := http.StatusOK
				body, err := h.serveEnvelope(call, caller, e)
				if strings.HasPrefix(reason.FromError(err), "CREDENTIAL_") {
					end()
					return
				} else if err != nil {
					code, body = failureOut(lockv1.FailureOf(err))
				}
				select {
				case replies <- object{{"id", e.ID}, {"status", code}, {"body", body}}:
				case <-ctx.Done():
				}
			}()
		}
	}
}

func (h *handler) serveEnvelope(ctx context.Context, caller api.Caller, in envelope) (object, error) {
	e, ok := endpointByName[in.Method]
	if !ok {
		return nil, status.Errorf(codes.NotFound, "no such call %q", clip(in.Method))
	}
	if int64(len(in.Body)) > e.maxBody() {
		return nil, errBodyTooLarge(e.maxBody())
	}
	req, fs := e.newRequest()
	if err := fs.decode(in.Body); err != nil {
		return nil, err
	}
	caller.FailFast = in.FailFast
	return h.invoke(ctx, caller, e, req)
}

func writeReplies(ctx context.Context, conn *websocket.Conn, replies <-chan object) {
	for {
		select {
		case <-ctx.Done():
			return
		case first := <-replies:
			message := first.appendTo([]byte{'['})
			for len(replies) > 0 && len(message) < 64<<10 {
				message = (<-replies).appendTo(append(message, ','))
			}
			if conn.Write(ctx, websocket.MessageText, append(message, ']')) != nil {
				return
			}
		}
	}
}
