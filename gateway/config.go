package gateway

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/upstream"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/prometheus/client_golang/prometheus"
)

// LocalNode is a node in the gateway's process.
type LocalNode = upstream.LocalNode

// NodeStream is the gateway's end of its stream to a LocalNode.
type NodeStream = upstream.NodeStream

// Config configures a Gateway. The caller validates it.
type Config struct {
	// ClusterKeys sign session tokens. They are required, and must be compatible with those of the nodes.
	ClusterKeys *clusterkey.Ring
	// Seeds are internal addresses (host:port) of nodes from which to fetch the placement map. At least one
	// is required unless MapPath contains a map.
	Seeds []string
	// Name identifies the gateway to admins. It is optional.
	Name string
	// Describe, if set, adds the version, the process and the certificates to the status of a standalone gateway.
	Describe func(*placementv1.GatewayStatus)
	// Region is the gateway's region. Requests for its locks never wait for another region, and only its
	// shards determine readiness. If it is empty, all shards count as local.
	Region string
	// Listen and HTTPListen are the gRPC and HTTP/JSON addresses. An empty address disables the listener.
	// Port 0 selects a free port; see Addr and HTTPAddr.
	Listen     string
	HTTPListen string
	// MaxConns and MaxHTTPConns bound the open connections of the two listeners; 0 means unlimited.
	MaxConns, MaxHTTPConns int
	// Gate, if set, is shared with the other listeners of the process.
	Gate *connlimit.Gate
	// BufferBytes is connlimit.Config.BufferBytes for each of them. The streams' unread replies get twice as much.
	BufferBytes int64
	// HTTPHosts are additional names accepted in the Host header; see httpjson.CheckHost.
	HTTPHosts []string
	// TLS secures both listeners; nil means plaintext.
	TLS *tls.Config
	// Superusers are the certificate SANs and token hashes that have all permissions regardless of the access policy.
	// If there are any, a cluster without a policy denies all other clients.
	Superusers []string
	// IssuerTokenFile, if set, has a JWT with which the gateway fetches the signing keys of that JWT's issuer.
	IssuerTokenFile string
	// NodeTLS secures the connections to nodes; nil means plaintext.
	NodeTLS *tls.Config
	// OnNodeTLS, if set, observes those connections.
	OnNodeTLS func(net.Conn, tls.ConnectionState)
	// OutOfMemory, if set, reports whether to reject new acquires. FreeMemory is that of connlimit.Config. Both must be
	// cheap and safe for concurrent use.
	OutOfMemory func() bool
	FreeMemory  func() int64
	// OnPolicy, if set, is called with the access policy, or nil, of each map that a node sends.
	OnPolicy func(*placementv1.Policy)
	// MapPath, if set, is the file in which the placement map is cached across restarts.
	MapPath string
	// Dial, if set, replaces TCP for connections to nodes.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Local, if set, is the node that runs in the same process. Its connections take the place of NodeTLS and Dial.
	Local LocalNode
	// Logger and Registry are optional.
	Logger   *slog.Logger
	Registry *prometheus.Registry
	Limits   core.Limits
	// Monitor, if set, receives the teams' statistics and the samples of the shared resources.
	Monitor *monitor.Monitor
	// FastBackend, if set, stores fast locks instead of the shards' leaders. All gateways must use the same store.
	FastBackend fast.Backend
}
