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
	"github.com/mortise-lock/mortise/internal/observe/health"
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
	errClusterUnknown = reason.Error(codes.Unavailable, reason.NoMap,
		"this gateway has no placement map yet; if the cluster is new, "+health.AwaitsInit)
	errShuttingDown = reason.Error(codes.Unavailable, reason.ShuttingDown,
		"this gateway is shutting down; use another one")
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
	if h.cfg.Cluster != nil && w.Header().Get(lockv1.ClusterIDHeader) == "" {
		writeError(w, errClusterUnknown) // the client could not learn the ID later
		return
	}
	if !r.ProtoAtLeast(1, 1) || !hasToken(r.Header, "Connection", "upgrade") ||
		!hasToken(r.Header, "Upgrade", "websocket") {
		writeErrorStatus(w, http.StatusUpgradeRequired, errUpgradeRequired)
		return
	}
	hijacked := &hijackRecorder{ResponseWriter: w}
	conn, err := websocket.Accept(hijacked, r, nil)
	if err != nil {
		return // Accept has responded
	}
	caller := api.HTTPCaller(r)
	// Returning frees the request, whose headers can be large.
	go h.sockets.serve(&socket{
		handler: h, conn: conn, tcp: hijacked.tcp, caller: caller,
		account: connlimit.Multiplex(r.Context(), len(caller.Credential.Authorization)),
		calls:   map[uint64]context.CancelFunc{}, closed: make(chan struct{}),
	})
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
