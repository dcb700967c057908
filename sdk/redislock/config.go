package redislock

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// DefaultTimeout is the default of Config.Timeout.
const DefaultTimeout = 500 * time.Millisecond

// Config configures a [Backend]. Only Primaries is required.
type Config struct {
	// Primaries are the host:port addresses of independent Redis primaries or, if Sentinels is set, the names under
	// which the Sentinels monitor them. These strings determine the primary of each lock name, so all clients and
	// gateways must list the same ones with the same spelling. Their order does not matter.
	Primaries []string
	// Sentinels are the host:port addresses of Redis Sentinels. Each must monitor all Primaries.
	Sentinels []string
	// Username and Password authenticate to the primaries. An empty Username selects the default user.
	Username, Password string
	// SentinelUsername and SentinelPassword authenticate to the Sentinels.
	SentinelUsername, SentinelPassword string
	// DB is the database number. Default: 0.
	DB int
	// TLS secures the connections to the primaries and the Sentinels. If nil, they are plaintext.
	TLS *tls.Config
	// Timeout bounds the wait for a response, including the dial. It omits the time in which this process is paused or
	// waits for a CPU. Default: [DefaultTimeout].
	Timeout time.Duration
	// Logger receives a record when a primary is marked down (Warn) and when it responds again (Info). Default: no
	// logging. go-redis has its own process-wide logger; see redis.SetLogger.
	Logger *slog.Logger
}

// validate returns an error that lists every invalid field.
func (c *Config) validate() error {
	if strings.Contains(fmt.Sprint(c.Primaries, c.Sentinels), "@") { // the errors below would print the password
		return errors.New("addresses must not be URLs or contain credentials; use Username and Password")
	}
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if len(c.Primaries) == 0 {
		bad("Primaries must not be empty")
	}
	for i, p := range c.Primaries {
		switch {
		case slices.Contains(c.Primaries[:i], p):
			bad("Primaries lists %q twice", p)
		case len(c.Sentinels) == 0 && !isHostPort(p):
			bad("Primaries[%d] must be host:port unless Sentinels is set (got %q)", i, p)
		case p == "" || strings.Contains(p, " "):
			bad("Primaries[%d] must be the name of a primary that the Sentinels monitor (got %q)", i, p)
		}
	}
	for i, s := range c.Sentinels {
		if !isHostPort(s) {
			bad("Sentinels[%d] must be host:port (got %q)", i, s)
		}
	}
	if c.DB < 0 || c.Timeout < 0 {
		bad("DB and Timeout must not be negative (got %d, %v)", c.DB, c.Timeout)
	}
	return errors.Join(errs...)
}

func isHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	n, badPort := strconv.ParseUint(port, 10, 16)
	return err == nil && badPort == nil && host != "" && n > 0
}

func (c *Config) timeout() time.Duration { return cmp.Or(c.Timeout, DefaultTimeout) }

// redialAfter is the time after which a silent connection is replaced. It leaves a lock with the default TTL time to
// be renewed at a new primary.
func (c *Config) redialAfter() time.Duration { return c.timeout() + 1500*time.Millisecond }

// newClient returns a client of one element of Primaries.
func (c *Config) newClient(primary string) *redis.Client {
	options := &redis.UniversalOptions{
		Addrs: []string{primary}, DB: c.DB, TLSConfig: c.TLS, PoolSize: 1,
		Username: c.Username, Password: c.Password,
		SentinelUsername: c.SentinelUsername, SentinelPassword: c.SentinelPassword,
		DialTimeout: c.redialAfter(), ReadTimeout: 2 * c.redialAfter(), ContextTimeoutEnabled: true,
		// Retries belong to the caller: here they would delay the failure, and hide that a release was ambiguous.
		MaxRetries: -1, DialerRetries: 1,
		// RESP3 and CLIENT SETINFO add nothing here, and the latter would need another ACL permission.
		Protocol: 2, DisableIdentity: true,
	}
	if len(c.Sentinels) == 0 {
		return redis.NewClient(options.Simple())
	}
	options.Addrs, options.MasterName = c.Sentinels, primary
	return redis.NewFailoverClient(options.Failover())
}
