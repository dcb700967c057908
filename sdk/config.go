package mortise

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// Limits and defaults.
const (
	// DefaultSessionTTL, MinSessionTTL and MaxSessionTTL apply to Config.SessionTTL.
	DefaultSessionTTL = lockv1.DefaultTTL // 10 s
	MinSessionTTL     = lockv1.MinTTL     // 1 s
	MaxSessionTTL     = lockv1.MaxTTL     // 10 min
	// MaxNameBytes is the maximum length of a lock name, including its namespace.
	MaxNameBytes = lockv1.MaxNameBytes // 512
	// MaxClientNameBytes is the maximum length of Config.ClientName.
	MaxClientNameBytes = lockv1.MaxClientBytes // 256
	// DefaultDriftPPM tolerates client and server clock rates that are each off by 1%, with a reserve.
	DefaultDriftPPM = 30_000
	// MaxPermits is the maximum capacity of a counted lock.
	MaxPermits = lockv1.MaxPermits // 1,048,576
)

// Config configures a [Client]. Only Endpoints is required.
type Config struct {
	// Endpoints are the gRPC ports of gateways, as host:port or as URLs without a path; at least one. The default port
	// of a URL is 80 or 443, and https enables TLS for all endpoints. Each client prefers them in its own random order.
	// A late call or renewal is hedged at the next ones. Sessions stay with a gateway that responds. They also fail
	// over between the addresses of one host name.
	Endpoints []string
	// ClusterID is the expected cluster: 32 lowercase hexadecimal digits, as shown by "mortise cluster
	// status". Default: the first cluster that responds. A client never changes clusters. It skips gateways
	// of other clusters, and calls fail with [ErrWrongCluster] if that excludes every endpoint.
	ClusterID string
	// Namespace, if set, prefixes every lock name: "billing" turns "job" into "billing/job".
	Namespace string
	// ClientName identifies this client to admins and waiters. It need not be unique. It is at most 256 bytes of
	// UTF-8 without control or invisible characters. Default: "hostname/pid".
	ClientName string
	// TLSFiles enables TLS. The files are read again for every new connection, so certificates and CAs can be
	// rotated without a restart. While they are invalid, their last valid version is used.
	TLSFiles *TLSFiles
	// TLS is an alternative to TLSFiles. If both are nil, connections are plaintext unless an endpoint uses https
	// or DialOptions set credentials.
	TLS *tls.Config
	// Credentials, if set, are attached to every RPC, and take precedence over a client certificate. See [BearerToken],
	// [BearerTokenFile] and [BearerTokenFunc].
	Credentials credentials.PerRPCCredentials
	// AllowPlaintextToken lets those bearer tokens be sent without TLS to endpoints other than loopback. Set it only if
	// something else encrypts the connection, such as a service mesh.
	AllowPlaintextToken bool
	// SessionTTL is the lease duration, and so roughly how long a crashed client's locks stay held. Leases
	// are renewed at least every third of it. Range: 1 s to 10 min. Default: 10 s.
	SessionTTL time.Duration
	// MaxSuspend is the default of [WithMaxSuspend] for [Strict] locks. Range: 0 to 10 min. Default: 0, so that a grant
	// is lost at its deadline.
	MaxSuspend time.Duration
	// DriftPPM is the tolerated difference between client and server clock rates, in parts per million. Grant
	// deadlines are shortened by that fraction of the lease. Range: 1 to 200,000. Default: [DefaultDriftPPM].
	DriftPPM int
	// Retry configures the backoff after transient rejections.
	Retry RetryPolicy
	// FastBackend, if set, stores this client's [Fast] locks directly, bypassing the gateways. All users of a lock name
	// must use the same store. The client does not close it. Package redislock provides one.
	//
	// The client then enforces the cluster's strict-only patterns itself. It refreshes them about every 5 s, keeps its
	// copy while the gateways are unreachable, and grants no fast lock before it has one. Under access control it sees
	// only the patterns for the names that it may acquire, and rejects other names with [ErrDenied]. No other
	// server-side limit or policy applies. Default: the backend of the gateways.
	FastBackend fast.Backend
	// Logger receives stream failures (Debug), grants, releases and resumptions (Info), late renewals, suspended and
	// lost locks, invalid TLSFiles and token files (Warn), and rejected sessions (Error). It also receives a warning,
	// at most every 30 s, while calls wait for an unavailable service, one for an acquire that may be waiting for its
	// own caller, and one at the release of a claim that has outlasted its reservation.
	// [Client.Share] logs each failure of its function, and a wait for workers with another number of partitions.
	// Default: those three warnings and the two messages of Share go to [slog.Default], and nothing else is logged.
	// A logger that blocks delays no renewal, but loses the records beyond 100,000.
	Logger *slog.Logger
	// Hook, if set, observes every acquire and its grant, for metrics and traces.
	Hook Hook
	// DialOptions are applied after the SDK's own options and can override them, except for the codec.
	DialOptions []grpc.DialOption
	// Clock replaces the clock that measures leases, and is meant for tests; package mortisetest sets it. Its readings
	// must be positive and must never decrease. Default: a monotonic clock that advances during a host suspension.
	Clock func() time.Duration

	// Test hooks.
	rand   func() uint64
	lookup func(ctx context.Context, host string) ([]string, error)
}

// RetryPolicy is an exponential backoff for transient rejections. Each delay is randomized to 50-100% of its
// nominal value, and a retry hint from the server takes precedence. Valid policies have 1 ms <= Base <= Max
// <= 1 h.
type RetryPolicy struct {
	Base time.Duration // initial delay, doubled on each retry; default 25 ms
	Max  time.Duration // maximum delay; default 2 s
}

// maxRetryDelay keeps the exponential backoff from overflowing.
const maxRetryDelay = time.Hour

// WithDefaults returns a copy of c with defaults in place of zero values. [Open] calls it.
func (c Config) WithDefaults() Config {
	if c.ClientName == "" {
		host, err := os.Hostname()
		if err != nil || host == "" {
			host = "unknown"
		}
		c.ClientName = fmt.Sprintf("%s/%d", host[:min(len(host), MaxClientNameBytes/2)], os.Getpid())
	}
	c.SessionTTL = cmp.Or(c.SessionTTL, DefaultSessionTTL)
	c.DriftPPM = cmp.Or(c.DriftPPM, DefaultDriftPPM)
	c.Retry.Base = cmp.Or(c.Retry.Base, min(25*time.Millisecond, cmp.Or(c.Retry.Max, maxRetryDelay)))
	c.Retry.Max = cmp.Or(c.Retry.Max, max(2*time.Second, c.Retry.Base))
	isHTTPS := func(e string) bool { return parseEndpoint(e).scheme == "https" }
	if c.TLS == nil && c.TLSFiles == nil && slices.ContainsFunc(c.Endpoints, isHTTPS) {
		c.TLS = new(tls.Config)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.rand == nil {
		c.rand = rand.Uint64
	}
	if c.Clock == nil {
		c.Clock = leaseClock
	}
	if c.lookup == nil {
		c.lookup = net.DefaultResolver.LookupHost
	}
	return c
}

// Validate returns nil, or an error that wraps [ErrInvalid] and lists every invalid field. Call it on the
// result of [Config.WithDefaults].
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if len(c.Endpoints) == 0 {
		bad("Endpoints must name at least one gateway as host:port")
	}
	secure := c.TLS != nil || c.TLSFiles != nil
	_, hasToken := c.Credentials.(BearerTokenFunc)
	for i, text := range c.Endpoints {
		switch e := parseEndpoint(text); {
		case !isHostPort(e.addr):
			bad("Endpoints[%d] must be host:port with a port of 1 to 65535, such as 127.0.0.1:7420, or an http or "+
				"https URL without a path (got %q)", i, text)
		case e.scheme == "http" && secure:
			bad("Endpoints[%d] must not use http beside TLS settings or an https endpoint (got %q)", i, text)
		case hasToken && !secure && !c.AllowPlaintextToken && len(c.DialOptions) == 0 && !isLoopbackURL("//"+e.addr):
			bad("Endpoints[%d]: %w: %w", i, ErrDenied, errPlaintextToken)
		}
	}
	if err := lockv1.ValidateClusterID(c.ClusterID); err != nil && c.ClusterID != "" {
		bad("ClusterID %v", err)
	}
	if c.TLS != nil && c.TLSFiles != nil {
		bad("TLS and TLSFiles must not both be set")
	}
	for i, o := range c.DialOptions {
		if o == nil {
			bad("DialOptions[%d] must not be nil", i)
		}
	}
	if c.Namespace != "" {
		if err := checkText(c.Namespace, MaxNameBytes-2); err != nil {
			bad("Namespace %v", err)
		}
	}
	if err := checkText(c.ClientName, MaxClientNameBytes); err != nil {
		bad("ClientName %v", err)
	} else if i := strings.IndexFunc(c.ClientName, isInvisible); i >= 0 {
		bad("ClientName must not contain invisible or bidirectional formatting characters (at byte %d)", i)
	}
	if c.SessionTTL < MinSessionTTL || c.SessionTTL > MaxSessionTTL {
		bad("SessionTTL must be %v to %v (got %v)", MinSessionTTL, MaxSessionTTL, c.SessionTTL)
	}
	if c.MaxSuspend < 0 || c.MaxSuspend > MaxSuspension {
		bad("MaxSuspend must be 0 to %v (got %v)", MaxSuspension, c.MaxSuspend)
	}
	if c.DriftPPM < 0 || c.DriftPPM > 200_000 {
		bad("DriftPPM must be 0 to 200000 (got %d)", c.DriftPPM)
	}
	if c.Retry.Base < time.Millisecond || c.Retry.Max < c.Retry.Base || c.Retry.Max > maxRetryDelay {
		bad("Retry must have 1ms <= Base <= Max <= 1h (got %v, %v)", c.Retry.Base, c.Retry.Max)
	}
	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("%w: config: %w", ErrInvalid, errors.Join(errs...))
}

// endpoint is an element of Config.Endpoints. It is valid if addr is host:port. authority omits a URL's default port.
type endpoint struct{ scheme, addr, authority string }

func parseEndpoint(s string) endpoint {
	scheme, addr, _ := strings.Cut(s, "://")
	scheme, addr = strings.ToLower(scheme), strings.TrimSuffix(addr, "/")
	defaultPort, isURL := map[string]string{"http": ":80", "https": ":443"}[scheme]
	if !isURL {
		return endpoint{addr: s, authority: s}
	}
	if !isHostPort(addr) {
		addr += defaultPort
	}
	return endpoint{scheme, addr, strings.TrimSuffix(addr, defaultPort)}
}

func isHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" || strings.ContainsFunc(host, unicode.IsSpace) || strings.ContainsAny(host, "/@?#") {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}

// isInvisible reports whether r is a format character, a line or paragraph separator, or a blank glyph. It
// must match the gateway's validation.
func isInvisible(r rune) bool {
	switch r {
	case 0x034f, 0x115f, 0x1160, 0x17b4, 0x17b5, 0x2800, 0x3164, 0xffa0:
		return true
	}
	return unicode.In(r, unicode.Cf, unicode.Zl, unicode.Zp)
}

// checkText returns an error unless s is 1 to max bytes of UTF-8 without control characters.
func checkText(s string, max int) error {
	switch {
	case s == "":
		return errors.New("must not be empty")
	case len(s) > max:
		return fmt.Errorf("must have at most %d bytes (got %d)", max, len(s))
	case !utf8.ValidString(s):
		return errors.New("must be UTF-8")
	case strings.ContainsFunc(s, unicode.IsControl):
		return errors.New("must not contain control characters")
	}
	return nil
}
