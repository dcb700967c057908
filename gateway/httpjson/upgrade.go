package httpjson

import (
	"net/http"
	"strings"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/api"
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
	errClusterUnknown = reason.Error(codes.Unavailable, reason.NoMap, "this gateway has no placement map yet")
)

// upgrade checks the handshake of a socket, and serves the socket until it ends.
func (h *handler) upgrade(w http.ResponseWriter, r *http.Request) {
	if _, fromPage := r.Header["Origin"]; fromPage {
		writeError(w, errBrowser)
		return
	}
	if err := h.checkHeaders(w, r, socketPath); err != nil {
		writeError(w, err)
		return
	}
	if h.cfg.Cluster != nil && w.Header().Get(lockv1.ClusterIDHeader) == "" {
		writeError(w, errClusterUnknown)
		return
	}
	if !r.ProtoAtLeast(1, 1) || !hasToken(r.Header, "Connection", "upgrade") ||
		!hasToken(r.Header, "Upgrade", "websocket") {
		writeErrorStatus(w, http.StatusUpgradeRequired, errUpgradeRequired)
		return
	}
	if conn, err := websocket.Accept(w, r, nil); err == nil { // otherwise Accept has responded
		h.serveSocket(conn, api.HTTPCaller(r))
	}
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
