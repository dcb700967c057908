package sim

import (
	"math/rand/v2"
	"slices"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// swarmLimits shrinks retention periods, records, messages and tables, each in a third of the seeds. The workload is
// too small and too short to reach their defaults. [shard.Limits.Validate] states the relations that must remain.
//
// The flag -with selects these groups by name:
//
//   - "short retention": cached results, idle registrations, redirects and tombstones expire during faults.
//   - "few records": loss records, redirects and tombstones are evicted before a client has read them.
//   - "small messages": imports take several chunks.
//   - "small tables": acquires and imports are refused, and spans are aborted.
//   - "small gateway", from swarmSmallGateway: sessions and calls are refused, and requests are requeued.
func swarmLimits(c *Config) {
	r := rand.New(rand.NewPCG(c.Seed, 0x6c696d697473))
	between := func(a, b Time) Time { return a + Time(r.Int64N(int64(b-a)+1)) }
	// maybe returns a value from a to b, or 0 for the default.
	maybe := func(a, b int) uint32 { return uint32(r.IntN(2) * (a + r.IntN(b-a+1))) }
	l := &c.ShardLimits
	if r.IntN(3) == 0 {
		ttl := max(slices.Max(c.Load.TTLs), maxScriptedTTL)
		idle, redirects := between(ttl, 2*ttl), between(ttl, 2*ttl)
		l.Retention = shard.Retention{
			Results: between(ttl/2, idle), Idle: idle, Redirects: redirects,
			Tombstones: max(idle, redirects) + between(second, ttl),
		}
	}
	if r.IntN(3) == 0 {
		l.LossesPerRegistration, l.Tombstones, l.MovedSpans = maybe(1, 3), maybe(1, 16), maybe(1, 4)
	}
	if r.IntN(3) == 0 {
		// Each chunk takes a round trip, during which the names of its span are unavailable.
		l.ChunkBytes = uint32(128 + r.IntN(512) + 64*int((c.Latency+c.Jitter+c.Sync)/ms))
	}
	if r.IntN(3) == 0 {
		l.HoldsPerRegistration, l.WaitsPerRegistration = maybe(6, 12), maybe(4, 10)
		l.ContendedPerRegistration, l.WaitersPerName = maybe(6, 12), maybe(c.Clients, 4*c.Clients)
		l.ValueBytesPerRegistration = maybe(lockv1.MaxValueBytes, 2*lockv1.MaxValueBytes)
		if c.Regions == 0 { // the region checks need room for their locks
			l.Holds, l.Waits = maybe(2*c.Clients, 8*c.Clients), maybe(c.Clients, 6*c.Clients)
			l.ResultsPerRegistration = maybe(8, 64)
			l.ValueBytes = maybe(2*lockv1.MaxValueBytes, 8*lockv1.MaxValueBytes)
			if l.Retention.Idle > 0 { // otherwise idle registrations keep the table full for the rest of the run
				l.Registrations = maybe(3*c.Clients/2, 3*c.Clients)
			}
		}
	}
}

// swarmSmallGateway gives one gateway limits that the workload reaches. Its refusals exempt their clients from P12, so
// the seeds with single failures are left out. So are those with regions, whose checks need every gateway, and
// those with embedded gateways, where the small gateway can be the only survivor of a disaster.
func swarmSmallGateway(r *rand.Rand, c *Config) {
	if c.Gateways > 1 && !c.Embedded && c.Regions == 0 && len(c.Faults.Single) == 0 && r.IntN(2) == 0 {
		c.SmallGateway = gwcore.Limits{Sessions: 1 + r.IntN(c.Clients), Calls: 4 << r.IntN(5)}
	}
}

// reducesRegistrations reports whether swarmLimits has reduced what one registration may have.
func reducesRegistrations(l shard.Limits) bool {
	return l.HoldsPerRegistration+l.WaitsPerRegistration+l.ContendedPerRegistration+l.ValueBytesPerRegistration > 0
}

// maxScriptedTTL is the longest TTL of the sessions that faults and checks open.
const maxScriptedTTL = 20 * second
