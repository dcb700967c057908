package socketclient

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"sync"

	"github.com/coder/websocket"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// callBytes fits a typical call.
const callBytes = 384

// stream carries LockService.Stream on a socket. Each frame is one message.
type stream struct {
	ctx       context.Context
	conn      *websocket.Conn
	clusterID string

	mu sync.Mutex
	// pending has the method of each call without a final reply, because a reply does not name its type.
	pending map[uint64]method
}

// method is a unary method of LockService.
type method struct {
	name protoreflect.Name
	// result is the method's field in a Reply.
	result protoreflect.FieldDescriptor
}

// methods is keyed by the type of the request.
var methods = func() map[protoreflect.MessageDescriptor]method {
	reply := new(lockv1.Reply).ProtoReflect().Descriptor()
	all, results := reply.ParentFile().Services().ByName("LockService").Methods(), reply.Fields()
	byRequest := map[protoreflect.MessageDescriptor]method{}
	for i := range all.Len() {
		for j := range results.Len() {
			if m, result := all.Get(i), results.Get(j); result.Message() == m.Output() {
				byRequest[m.Input()] = method{m.Name(), result}
			}
		}
	}
	return byRequest
}()

// OpenStream is like Dial, but returns the socket as a LockService.Stream, which ends with ctx. A response has only the
// fields that have the same name and type in its JSON shape.
func OpenStream(
	ctx context.Context, address string, config *tls.Config, header http.Header,
) (grpc.ClientStream, error) {
	conn, clusterID, err := dial(ctx, address, config, header)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = conn.CloseNow() })
	return &stream{ctx: ctx, conn: conn, clusterID: clusterID, pending: map[uint64]method{}}, nil
}

func (s *stream) Context() context.Context { return s.ctx }
func (*stream) Trailer() metadata.MD       { return nil }
func (*stream) CloseSend() error           { return nil }

func (s *stream) Header() (metadata.MD, error) {
	if s.clusterID == "" {
		return metadata.MD{}, nil
	}
	return metadata.Pairs(lockv1.ClusterIDHeader, s.clusterID), nil
}

func (s *stream) SendMsg(m any) error {
	calls := m.(*lockv1.StreamRequest).Calls
	b := append(make([]byte, 0, callBytes*len(calls)), '[')
	for _, call := range calls {
		b = append(s.appendCall(b, call), ',')
	}
	return s.conn.Write(context.Background(), websocket.MessageText, closeList(b, ']'))
}

func (s *stream) appendCall(b []byte, call *lockv1.Call) []byte {
	b = strconv.AppendUint(append(b, `{"id":`...), call.Id, 10)
	if call.Abort {
		return append(b, `,"abort":true}`...)
	}
	if call.FailFast {
		b = append(b, `,"fail_fast":true`...)
	}
	request := call.Message().ProtoReflect()
	m := methods[request.Descriptor()]
	s.mu.Lock()
	s.pending[call.Id] = m
	s.mu.Unlock()
	b = append(append(append(b, `,"method":"`...), m.name...), `","body":`...)
	return append(appendObject(b, request), '}')
}

func (s *stream) RecvMsg(m any) error {
	elements, err := read(s.conn)
	if err != nil {
		return err
	}
	frame := m.(*lockv1.StreamResponse)
	frame.Reset()
	for _, e := range elements {
		if e.Renew != "" {
			frame.Renew = append(frame.Renew, e.Renew)
			continue
		}
		r, err := s.decodeReply(e)
		if err != nil {
			return err
		}
		frame.Replies = append(frame.Replies, r)
	}
	return nil
}

func (s *stream) decodeReply(e reply) (*lockv1.Reply, error) {
	s.mu.Lock()
	m, ok := s.pending[e.ID]
	if !e.More {
		delete(s.pending, e.ID)
	}
	s.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf(unknownID, e.ID)
	}
	r := &lockv1.Reply{Id: e.ID, More: e.More}
	if e.Status != http.StatusOK {
		r.Result = &lockv1.Reply_Failure{Failure: lockv1.FailureOf(rejection(e.Status, e.Body))}
		return r, nil
	}
	var body map[string]any
	err := json.Unmarshal(e.Body, &body)
	storeObject(r.ProtoReflect().Mutable(m.result).Message(), body)
	return r, err
}
