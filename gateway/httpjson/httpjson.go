// Package httpjson is the gateway's HTTP/JSON handler. It serves the unary calls of LockService under
// /v1/LockService/, as well as /livez, /readyz and /metrics.
//
// Describe and List are GET requests with query parameters; the other calls are POST requests with a JSON
// object. Field names are snake_case, integers are JSON numbers, and unknown fields are rejected. Responses
// contain every field, except that "holds", "queued" and "fenced" appear only if the request opted in, and
// "value", "min_hold_token" and "min_hold_ended" only if an acquire used a value or a minimum hold. Errors have the
// standard HTTP status for their gRPC code and this body:
//
//	{"error":{"code":"FAILED_PRECONDITION","message":"…","field":"token",
//		"reason":"TOKEN_NOT_CURRENT","retry_after_ms":0}}
//
// The error for an exceeded limit also has "limit_name" and "limit_value".
//
// wait_ms is at most 30,000, and a call takes at most wait_ms plus 5 s. An Acquire without a request_id is
// cancelled if the client disconnects before any byte of the response is written.
package httpjson

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// maxBody bounds a request's body in bytes.
	maxBody = 64 << 10
	// maxKeepAliveBody replaces maxBody for KeepAlive, which may name all holds of a session. It is gRPC's limit.
	maxKeepAliveBody = 1 << 20
	// maxWaitMS bounds a wait over HTTP.
	maxWaitMS     = 30_000
	prefix        = "/v1/LockService/"
	consolePrefix = "/ui/"
)

// Config configures the handler.
type Config struct {
	Service api.Service
	// Authenticate, if set, returns the gRPC status error with which to reject a call before its body is read.
	Authenticate func(context.Context, api.Caller, api.Method) error
	// Cluster returns the gateway's cluster ID ("" if unknown), and an error unless it equals
	// every ID in the request's Mortise-Cluster-Id headers. Nil disables the header.
	Cluster func(expected []string) (id string, err error)
	// Metrics, if set, serves /metrics to the requests for which AuthorizeMetrics returns no gRPC status error.
	Metrics          http.Handler
	AuthorizeMetrics func(*http.Request) error
	// Console, if set, serves the paths under /ui/.
	Console http.Handler
	// Ready provides the status of /readyz and an explanation. Nil means always ready.
	Ready func() (ok bool, why string)
}

type handler struct {
	origin *http.CrossOriginProtection
	cfg    Config
}

// endpoint maps one LockService method to HTTP.
type endpoint struct {
	httpMethod string
	method     api.Method
	// newRequest returns an empty request and the decoders that fill its fields.
	newRequest func() (proto.Message, fields)
	// encode returns the JSON shape of a response.
	encode func(req, resp proto.Message) any
}

func newEndpoint[Req, Resp any](
	httpMethod string, method api.Method, in func(*Req) fields, out func(*Req, *Resp) any,
) endpoint {
	return endpoint{
		httpMethod: httpMethod,
		method:     method,
		newRequest: func() (proto.Message, fields) {
			req := new(Req)
			return any(req).(proto.Message), in(req)
		},
		encode: func(req, resp proto.Message) any { return out(any(req).(*Req), any(resp).(*Resp)) },
	}
}

var endpoints = []endpoint{
	newEndpoint(http.MethodPost, lockv1.LockService_OpenSession_FullMethodName, openSessionIn, openSessionOut),
	newEndpoint(http.MethodPost, lockv1.LockService_KeepAlive_FullMethodName, keepAliveIn, keepAliveOut),
	newEndpoint(http.MethodPost, lockv1.LockService_CloseSession_FullMethodName, closeSessionIn,
		empty[lockv1.CloseSessionRequest, lockv1.CloseSessionResponse]),
	newEndpoint(http.MethodPost, lockv1.LockService_Acquire_FullMethodName, acquireIn, acquireOut),
	newEndpoint(http.MethodPost, lockv1.LockService_Extend_FullMethodName, extendIn, extendOut),
	newEndpoint(http.MethodPost, lockv1.LockService_Release_FullMethodName, releaseIn,
		empty[lockv1.ReleaseRequest, lockv1.ReleaseResponse]),
	newEndpoint(http.MethodPost, lockv1.LockService_Cancel_FullMethodName, cancelIn,
		empty[lockv1.CancelRequest, lockv1.CancelResponse]),
	newEndpoint(http.MethodPost, lockv1.LockService_CheckToken_FullMethodName, checkTokenIn, checkTokenOut),
	newEndpoint(http.MethodPost, lockv1.LockService_ForceRelease_FullMethodName, forceReleaseIn, forceReleaseOut),
	newEndpoint(http.MethodPost, lockv1.LockService_SetLimit_FullMethodName, setLimitIn, setLimitOut),
	newEndpoint(http.MethodPost, lockv1.LockService_ListSessions_FullMethodName, listSessionsIn, listSessionsOut),
	newEndpoint(http.MethodPost, lockv1.LockService_RevokeSession_FullMethodName, revokeSessionIn, revokeSessionOut),
	newEndpoint(http.MethodGet, lockv1.LockService_Describe_FullMethodName, describeIn, describeOut),
	newEndpoint(http.MethodGet, lockv1.LockService_List_FullMethodName, listIn, listOut),
}

// New returns the handler. It is safe for concurrent use.
func New(cfg Config) http.Handler {
	h := &handler{cfg: cfg, origin: http.NewCrossOriginProtection()}
	mux := http.NewServeMux()
	mux.HandleFunc(prefix, h.call)
	for path, serve := range monitoring {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) { serve(h, w, r) })
	}
	if cfg.Console != nil {
		mux.Handle(consolePrefix, cfg.Console)
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if cfg.Console != nil && r.URL.Path == "/" && strings.Contains(r.Header.Get("Accept"), "text/html") {
			http.Redirect(w, r, consolePrefix, http.StatusFound)
		} else {
			writeError(w, errNoSuchPath)
		}
	})
	return mux
}

var errNoSuchPath = status.Error(codes.NotFound, "no such path; calls are under "+prefix)

// monitoring has the routes that bypass the api.Service.
var monitoring = map[string]func(*handler, http.ResponseWriter, *http.Request){
	"/livez": (*handler).live, "/readyz": (*handler).ready, "/metrics": (*handler).metrics,
}

// Routes returns the HTTP method of every path that the handler serves, except those of the console.
func Routes() map[string]string {
	routes := map[string]string{}
	for path := range monitoring {
		routes[path] = http.MethodGet
	}
	for _, e := range endpoints {
		routes[prefix+e.method.Name()] = e.httpMethod
	}
	return routes
}

func (h *handler) live(w http.ResponseWriter, _ *http.Request) { plain(w, http.StatusOK, "ok") }

func (h *handler) ready(w http.ResponseWriter, _ *http.Request) {
	if h.cfg.Ready != nil {
		if ok, why := h.cfg.Ready(); !ok {
			plain(w, http.StatusServiceUnavailable, "not ready: "+why)
			return
		}
	}
	plain(w, http.StatusOK, "ready")
}

func (h *handler) metrics(w http.ResponseWriter, r *http.Request) {
	if h.cfg.Metrics == nil {
		writeError(w, errNoSuchPath)
	} else if err := h.cfg.AuthorizeMetrics(r); err != nil {
		writeError(w, err)
	} else {
		h.cfg.Metrics.ServeHTTP(w, r)
	}
}

func plain(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = io.WriteString(w, text+"\n")
}

func (h *handler) call(w http.ResponseWriter, r *http.Request) {
	i := slices.IndexFunc(endpoints, func(e endpoint) bool { return e.method.Name() == r.URL.Path[len(prefix):] })
	if i < 0 {
		writeError(w, status.Errorf(codes.NotFound, "no such call %q", r.URL.Path))
		return
	}
	e := endpoints[i]
	if r.Method != e.httpMethod {
		w.Header().Set("Allow", e.httpMethod)
		writeErrorStatus(w, http.StatusMethodNotAllowed,
			status.Errorf(codes.Unimplemented, "%s requires %s", r.URL.Path, e.httpMethod))
		return
	}
	// CSRF protection: a cross-origin page in an admin's browser must not acquire or release locks.
	if err := h.origin.Check(r); err != nil {
		writeError(w, status.Errorf(codes.PermissionDenied, "cross-origin requests are not allowed: %v", err))
		return
	}
	if h.cfg.Cluster != nil {
		id, err := h.cfg.Cluster(r.Header.Values(lockv1.ClusterIDHeader))
		if id != "" {
			w.Header().Set(lockv1.ClusterIDHeader, id)
		}
		if err != nil {
			writeError(w, err)
			return
		}
	}
	if err := h.invoke(w, r, e); err != nil {
		writeError(w, err)
	}
}

// invoke authenticates and decodes the request, calls the service and writes a successful response.
func (h *handler) invoke(w http.ResponseWriter, r *http.Request, e endpoint) (err error) {
	ctx, caller := r.Context(), api.HTTPCaller(r)
	if h.cfg.Authenticate != nil {
		if err := h.cfg.Authenticate(ctx, caller, e.method); err != nil {
			return err
		}
	}
	req, fs := e.newRequest()
	switch _, isKeepAlive := req.(*lockv1.KeepAliveRequest); {
	case r.Method == http.MethodGet:
		err = readQuery(r, fs)
	case isKeepAlive:
		err = readBody(w, r, fs, maxKeepAliveBody)
	default:
		err = readBody(w, r, fs, maxBody)
	}
	if err != nil {
		return err
	}
	acquire, isAcquire := req.(*lockv1.AcquireRequest)
	if wait := acquire.GetWaitMs(); wait > maxWaitMS {
		return fieldError("wait_ms", waitBounds.rule(strconv.FormatUint(wait, 10)))
	}
	resp, err := h.cfg.Service.Call(ctx, caller, e.method, req)
	if isAcquire && ctx.Err() != nil {
		resp.Discard()
		// A client that only half-closed its socket still reads, and must not see an empty 200.
		return status.FromContextError(ctx.Err()).Err()
	}
	if err == nil {
		// A grant is not undone if the write fails, because the client may have received the fencing token.
		writeJSON(w, http.StatusOK, e.encode(req, resp.Message))
	}
	return err
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		code, b = http.StatusInternalServerError,
			[]byte(`{"error":{"code":"INTERNAL","message":"failed to encode the response",`+
				`"field":"","reason":"INTERNAL","retry_after_ms":0}}`)
	}
	b = append(b, '\n')
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(b)))
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_, _ = w.Write(b)
}

// errorBody is the body of every rejection.
type errorBody struct {
	Error struct {
		Code    string `json:"code"`
		Message string `json:"message"`
		Field   string `json:"field"`
		// Reason is ErrorDetail.reason, or the code if the error has no detail.
		Reason       string `json:"reason"`
		RetryAfterMS uint64 `json:"retry_after_ms"`
		LimitName    string `json:"limit_name,omitempty"`
		LimitValue   uint64 `json:"limit_value,omitempty"`
	} `json:"error"`
}

// fieldErr is an INVALID_ARGUMENT error from decoding a request.
type fieldErr struct{ field, message string }

func (e *fieldErr) Error() string { return e.message }

func fieldError(field, rule string) error { return &fieldErr{field, field + " " + rule} }

func writeError(w http.ResponseWriter, err error) { writeErrorStatus(w, 0, err) }

func writeErrorStatus(w http.ResponseWriter, code int, err error) {
	var body errorBody
	var fe *fieldErr
	if errors.As(err, &fe) {
		body.Error.Code, body.Error.Message, body.Error.Field = "INVALID_ARGUMENT", fe.message, fe.field
		body.Error.Reason = reason.InvalidField
		writeJSON(w, http.StatusBadRequest, body)
		return
	}
	st := status.Convert(err)
	c, name := httpStatus(st.Code())
	if code == 0 {
		code = c
	}
	if code == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
		w.Header().Set("Connection", "close") // a new client certificate needs a new handshake
	}
	body.Error.Code, body.Error.Message, body.Error.Reason = name, st.Message(), name
	for _, d := range st.Details() {
		if d, ok := d.(*lockv1.ErrorDetail); ok {
			body.Error.Field, body.Error.RetryAfterMS = d.Field, d.RetryAfterMs
			body.Error.LimitName, body.Error.LimitValue = d.LimitName, d.LimitValue
			body.Error.Reason = cmp.Or(d.Reason, name)
			if d.RetryAfterMs > 0 {
				w.Header().Set("Retry-After", strconv.FormatUint((d.RetryAfterMs+999)/1000, 10))
			}
		}
	}
	writeJSON(w, code, body)
}

// httpStatus returns the standard HTTP status and the canonical name of a gRPC code.
func httpStatus(c codes.Code) (int, string) {
	switch c {
	case codes.Canceled:
		return 499, "CANCELLED"
	case codes.InvalidArgument:
		return http.StatusBadRequest, "INVALID_ARGUMENT"
	case codes.DeadlineExceeded:
		return http.StatusGatewayTimeout, "DEADLINE_EXCEEDED"
	case codes.NotFound:
		return http.StatusNotFound, "NOT_FOUND"
	case codes.AlreadyExists:
		return http.StatusConflict, "ALREADY_EXISTS"
	case codes.PermissionDenied:
		return http.StatusForbidden, "PERMISSION_DENIED"
	case codes.ResourceExhausted:
		return http.StatusTooManyRequests, "RESOURCE_EXHAUSTED"
	case codes.FailedPrecondition:
		return http.StatusBadRequest, "FAILED_PRECONDITION"
	case codes.Aborted:
		return http.StatusConflict, "ABORTED"
	case codes.OutOfRange:
		return http.StatusBadRequest, "OUT_OF_RANGE"
	case codes.Unimplemented:
		return http.StatusNotImplemented, "UNIMPLEMENTED"
	case codes.Internal:
		return http.StatusInternalServerError, "INTERNAL"
	case codes.Unavailable:
		return http.StatusServiceUnavailable, "UNAVAILABLE"
	case codes.DataLoss:
		return http.StatusInternalServerError, "DATA_LOSS"
	case codes.Unauthenticated:
		return http.StatusUnauthorized, "UNAUTHENTICATED"
	}
	return http.StatusInternalServerError, "UNKNOWN"
}
