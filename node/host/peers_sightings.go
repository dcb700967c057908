package host

import (
	"net"
	"slices"
	"sync"

	"github.com/mortise-lock/mortise/node/internal/gossip"
)

const (
	// hostsPerAddress exceeds one because old announcements keep circulating after a node has moved.
	hostsPerAddress     = 3
	maxSightedAddresses = 4096
)

// sightings remembers the IP addresses from which nodes have gossiped, by their advertised address. Connections try
// them when DNS is stale or down. They may be wrong, so the node that answers must be verified. It is safe for
// concurrent use.
type sightings struct {
	mu    sync.Mutex
	hosts map[string][]string // the latest first; the slices are immutable
}

func (s *sightings) record(m gossip.Member) {
	host, _, err := net.SplitHostPort(m.Gossip)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hosts == nil || len(s.hosts) >= maxSightedAddresses {
		s.hosts = map[string][]string{} // gossip repeats the announcements of live nodes
	}
	others := slices.DeleteFunc(slices.Clone(s.hosts[m.Address]), func(h string) bool { return h == host })
	s.hosts[m.Address] = append([]string{host}, others[:min(len(others), hostsPerAddress-1)]...)
}

func (s *sightings) hostsOf(address string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hosts[address]
}
