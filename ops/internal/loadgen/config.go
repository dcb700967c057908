package loadgen

import (
	"context"
	"io"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/credentials"
)

// MinNameBytes leaves room for the prefix and the counters that make lock names unique.
const MinNameBytes = 32

// Config describes the clients of a Fleet. Counts are totals over all load processes.
type Config struct {
	Endpoints []string // gateways, host:port
	// HTTP makes the Go SDK open its streams as WebSockets. Endpoints are then HTTP addresses.
	HTTP bool
	// Redis, if not empty, is the host:port of a server in which the SDK clients store their fast locks directly.
	Redis string
	// Pinned gives each SDK client a single endpoint, in turn, instead of letting it choose one at random.
	Pinned    bool
	TLSFiles  *mortise.TLSFiles // nil means plaintext
	Token     BearerToken
	Processes int           // load processes, at least 1
	Clients   int           // clients with their own connections, at least Processes
	Sessions  int           // sessions of each client, at least 1
	TTL       time.Duration // session TTL
	NameBytes int           // length of every lock name, at least MinNameBytes
	Locks     int           // long-lived locks that Fill acquires
	InFlight  int           // concurrent acquires during Fill, at least Processes
	// MaxSuspend is the maximum suspension of the Go SDK's locks.
	MaxSuspend time.Duration
	// AtOnce makes all clients connect without pacing. Fill then ignores InFlight: each session acquires an equal part
	// of Locks, rounded down, one after the other, and stops at its own first failure.
	AtOnce bool
	// MaxPending caps the pairs of each tier that are in flight under a fixed-rate load. Pairs that fall due while
	// the cap is reached are dropped. It must be at least Processes.
	MaxPending int
	// Timeout is the deadline of one acquire+release pair, counted from its scheduled start.
	Timeout time.Duration
	// ProfileDir, if not empty, receives a CPU profile and a heap profile for each load process and phase.
	ProfileDir string
	// Progress, if not nil, receives one line every five seconds while a phase runs.
	Progress io.Writer `json:"-"`
}

// BearerToken is a token, or the file that has it, in a form that can be passed to a load process.
type BearerToken struct {
	File, Value string
	// AllowPlaintext is like mortise.Config.AllowPlaintextToken, but also applies to connections outside the SDK.
	AllowPlaintext bool
}

// Credentials returns nil if there is no token. File takes precedence over Value.
func (t BearerToken) Credentials() credentials.PerRPCCredentials {
	var token credentials.PerRPCCredentials
	switch {
	case t.File != "":
		token = mortise.BearerTokenFile(t.File)
	case t.Value != "":
		token = mortise.BearerToken(t.Value)
	default:
		return nil
	}
	if t.AllowPlaintext {
		return plaintextToken{token}
	}
	return token
}

// plaintextToken treats every endpoint like loopback, to which the SDK sends a token without TLS.
type plaintextToken struct{ credentials.PerRPCCredentials }

func (t plaintextToken) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	return t.PerRPCCredentials.GetRequestMetadata(ctx, "http://localhost")
}

// FleetRate is the number of strict acquire+release pairs per second in the fleet workload.
const FleetRate = 2700

// MixFastRate returns the rate of fast pairs that makes them 70% of all pairs.
func MixFastRate(strictRate int) int { return strictRate * 7 / 3 }

// FleetConfig returns the clients of the fleet workload, the size that Mortise is designed for. Endpoints is unset.
func FleetConfig() Config {
	return Config{
		Processes:  8,
		Clients:    1200,
		Sessions:   1,
		TTL:        10 * time.Second,
		NameBytes:  60,
		Locks:      2_000_000,
		InFlight:   4096,
		MaxPending: 32768,
		Timeout:    10 * time.Second,
	}
}

// Load describes one phase of acquire+release pairs. Without a rate or Workers, the clients only renew leases.
type Load struct {
	Duration time.Duration
	// Rate and FastRate are the strict and the fast pairs per second of an open loop. They are ignored if Workers is
	// set.
	Rate, FastRate int
	// Workers is the size of a closed loop: each worker starts a pair when its previous pair has finished.
	Workers int
	// Names is the number of private names that each worker cycles through. With 0, the workers of a closed loop
	// contend for one name, and each pair of an open loop uses a fresh name.
	Names int
	// Within, if not empty, restricts the private names to these sets, which skews the load towards their shards. The
	// names are found by trial, so the sets must have no prefix and cover a considerable part of the hash range.
	Within []shard.Selector
	// Tier is the tier of the workers' locks.
	Tier mortise.Tier
}

// Operations returns the acquires and releases per second of an open loop.
func (l Load) Operations() int { return 2 * (l.Rate + l.FastRate) }
