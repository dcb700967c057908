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
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// Bounds and defaults.
const (
	DefaultSessionTTL = 10 * time.Second
	MinSessionTTL     = time.Second
	MaxSessionTTL     = 10 * time.Minute
	// MaxNameBytes bounds a name together with its namespace.
	MaxNameBytes = 512
	// MaxOwnerBytes bounds Config.Owner.
	MaxOwnerBytes = 256
	// DefaultDriftPPM covers two clocks that are each 1% off, and a little.
	DefaultDriftPPM = 21_000
	// MaxPermits bounds Permits.Of.
	MaxPermits = 1 << 20
)

// Config says how to reach the service and as whom.
type Config struct {
	// Endpoints are gateways, host:port; at least one. Each client prefers them in
	// its own random order. Sessions fail over to the next one, and move back within
	// about three minutes after a preferred one is ready again. They also fail over
	// between the addresses of one host name, but do not move back between those.
	Endpoints []string
	// ClusterID is the expected cluster: 32 hexadecimal digits, as shown by "mortise
	// cluster status". Default: the first cluster that responds. A client never changes
	// clusters. It skips gateways of other clusters, and calls fail with ErrWrongCluster
	// if all endpoints are such.
	ClusterID string
	// Namespace is put in front of every name, with a slash between.
	Namespace string
	// Owner is shown to operators and to those who wait: 1 to 256 bytes.
	// Default: host/pid.
	Owner string
	// TLS of the connections. Nil: none, unless DialOptions say otherwise.
	TLS *tls.Config
	// Credentials are sent with every call.
	Credentials credentials.PerRPCCredentials
	// SessionTTL is how long locks outlive a client that died: 1 s to 10 min,
	// default 10 s. Renewals go out every third of it.
	SessionTTL time.Duration
	// DriftPPM is the clock-rate margin of deadlines, in millionths of the
	// TTL: 0 (default, 21,000) to 200,000.
	DriftPPM int
	// Retry bounds the delays between attempts.
	Retry RetryPolicy
	// Logger gets one record per state change. Default: none.
	Logger *slog.Logger
	// DialOptions are added to each connection's.
	DialOptions []grpc.DialOption

	rand   func() uint64                                            // tests
	clock  func() time.Duration                                     // tests
	lookup func(ctx context.Context, host string) ([]string, error) // tests
}

// RetryPolicy says how long to wait before asking again for what was rejected
// with UNAVAILABLE or RESOURCE_EXHAUSTED. The service's own delay goes first.
// Attempts end with the caller's context. The range is 1 ms <= Base <= Max <= 1 h.
type RetryPolicy struct {
	Base time.Duration // first delay, jittered, doubled each time; default 25 ms
	Max  time.Duration // longest delay; default 2 s
}

// maxRetryDelay keeps the exponential backoff from overflowing.
const maxRetryDelay = time.Hour

// WithDefaults fills in what is unset.
func (c Config) WithDefaults() Config {
	if c.Owner == "" {
		host, err := os.Hostname()
		if err != nil || host == "" {
			host = "unknown"
		}
		if len(host) > MaxOwnerBytes/2 {
			host = host[:MaxOwnerBytes/2]
		}
		c.Owner = fmt.Sprintf("%s/%d", host, os.Getpid())
	}
	if c.SessionTTL == 0 {
		c.SessionTTL = DefaultSessionTTL
	}
	if c.DriftPPM == 0 {
		c.DriftPPM = DefaultDriftPPM
	}
	if c.Retry.Base == 0 {
		c.Retry.Base = min(25*time.Millisecond, cmp.Or(c.Retry.Max, maxRetryDelay))
	}
	if c.Retry.Max == 0 {
		c.Retry.Max = max(2*time.Second, c.Retry.Base)
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.rand == nil {
		c.rand = rand.Uint64
	}
	if c.clock == nil {
		c.clock = bootClock
	}
	if c.lookup == nil {
		c.lookup = net.DefaultResolver.LookupHost
	}
	return c
}

// Validate reports every problem at once. It expects WithDefaults.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if len(c.Endpoints) == 0 {
		bad("Endpoints must name at least one gateway as host:port")
	}
	for i, e := range c.Endpoints {
		if !isHostPort(e) {
			bad("Endpoints[%d] must be host:port with a port of 1 to 65535 (is %q)", i, e)
		}
	}
	if err := lockv1.ValidateClusterID(c.ClusterID); err != nil && c.ClusterID != "" {
		bad("ClusterID %v", err)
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
	if err := checkText(c.Owner, MaxOwnerBytes); err != nil {
		bad("Owner %v", err)
	} else if i := strings.IndexFunc(c.Owner, isUnseen); i >= 0 {
		bad("Owner must not contain characters that are not seen or change the direction of text (at byte %d)", i)
	}
	if c.SessionTTL < MinSessionTTL || c.SessionTTL > MaxSessionTTL {
		bad("SessionTTL must be %v to %v (is %v)", MinSessionTTL, MaxSessionTTL, c.SessionTTL)
	}
	if c.DriftPPM < 0 || c.DriftPPM > 200_000 {
		bad("DriftPPM must be 0 to 200000 (is %d)", c.DriftPPM)
	}
	if c.Retry.Base < time.Millisecond || c.Retry.Max < c.Retry.Base || c.Retry.Max > maxRetryDelay {
		bad("Retry must have 1ms <= Base <= Max <= 1h (is %v, %v)", c.Retry.Base, c.Retry.Max)
	}
	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("%w: config: %w", ErrInvalid, errors.Join(errs...))
}

func isHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" || strings.ContainsFunc(host, unicode.IsSpace) {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}

// isUnseen: as gateways see it, format characters, separators of lines and
// paragraphs, and letters that are drawn as nothing.
func isUnseen(r rune) bool {
	switch r {
	case 0x034f, 0x115f, 0x1160, 0x17b4, 0x17b5, 0x2800, 0x3164, 0xffa0:
		return true
	}
	return unicode.In(r, unicode.Cf, unicode.Zl, unicode.Zp)
}

// checkText says what is wrong with a text that must have 1 to max bytes of
// UTF-8 without control characters.
func checkText(s string, max int) error {
	switch {
	case s == "":
		return errors.New("must not be empty")
	case len(s) > max:
		return fmt.Errorf("must have at most %d bytes (has %d)", max, len(s))
	case !utf8.ValidString(s):
		return errors.New("must be UTF-8")
	case strings.ContainsFunc(s, unicode.IsControl):
		return errors.New("must not contain control characters")
	}
	return nil
}
