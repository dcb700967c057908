package httpjson

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const socketPath = "/v1/socket"

var (
	errBrowser = status.Error(codes.PermissionDenied,
		"web pages cannot use the socket; the handshake must have no Origin header")
	errUpgradeRequired = reason.Error(codes.Unavailable, reason.UpgradeRequired,
		"the request for "+socketPath+" arrived without a WebSocket upgrade; configure each proxy in front of the "+
			"gateway to use HTTP/1.1 and to pass the headers Upgrade and Connection (see docs/operate/proxies.md)")
	// errPathPrefix is transient, because the client's other endpoints may be correct.
	errPathPrefix = status.Error(codes.Unavailable, "the request for "+socketPath+" arrived with a path prefix; "+
		"remove the path from the client's endpoint, or make the proxy strip it")
)

// upgrade checks the handshake of a socket, and starts to serve it.
func (h *Handler) upgrade(w http.ResponseWriter, r *http.Request) {
	// Any page may open a WebSocket, with the browser's client certificate. Browsers always send Origin with it,
	// whereas other runtimes send the Sec-Fetch headers too.
	if _, fromPage := r.Header["Origin"]; fromPage {
		writeError(w, errBrowser)
		return
	}
	if err := h.checkHeaders(w, r, socketPath); err != nil {
		writeError(w, err)
		return
	}
	if h.cfg.ClusterID != nil && w.Header().Get(lockv1.ClusterIDHeader) == "" {
		writeError(w, api.ErrNoMap) // the client could not learn the ID later
		return
	}
	if !r.ProtoAtLeast(1, 1) || !hasToken(r.Header, "Connection", "upgrade") ||
		!hasToken(r.Header, "Upgrade", "websocket") {
		writeErrorStatus(w, http.StatusUpgradeRequired, errUpgradeRequired)
		return
	}
	// The stream outlives the request, so that returning frees the headers, which can be large.
	s, caller, ctx := new(socket), api.HTTPCaller(r), context.WithoutCancel(r.Context())
	stream, err := h.cfg.Service.Open(ctx, caller, s.disconnect)
	if err != nil {
		writeError(w, err)
		return
	}
	hijacked := &hijackRecorder{ResponseWriter: w}
	s.conn, err = websocket.Accept(hijacked, r, &websocket.AcceptOptions{
		OnPingReceived: func(context.Context, []byte) (respond bool) {
			connlimit.AwaitTurn(ctx, 1) // one read can contain hundreds of pings, and each costs a write
			return true
		},
	})
	if err != nil { // Accept has responded
		stream.Close(err)
		_ = stream.Serve(func(api.Frame) error { return err })
		return
	}
	s.stream, s.tcp, s.closed = stream, hijacked.tcp, make(chan struct{})
	s.account = connlimit.Multiplex(r.Context(), len(caller.Credential.Authorization))
	h.sockets.start(s)
}

// hijackRecorder keeps the connection that websocket.Accept hijacks.
type hijackRecorder struct {
	http.ResponseWriter
	tcp net.Conn
}

func (w *hijackRecorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	w.tcp = conn
	if secured, ok := conn.(*tls.Conn); ok {
		w.tcp = secured.NetConn()
	}
	return conn, buffers, err
}

// hasToken reports whether a header's comma-separated list contains a token.
func hasToken(h http.Header, name, token string) bool {
	for item := range strings.SplitSeq(strings.Join(h.Values(name), ","), ",") {
		if strings.EqualFold(strings.TrimSpace(item), token) {
			return true
		}
	}
	return false
}
