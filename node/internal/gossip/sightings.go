package gossip

import (
	"net"
	"slices"
	"sync"
)

const (
	// hostsPerAddress exceeds one because old announcements keep circulating after a node has moved.
	hostsPerAddress     = 3
	maxSightedAddresses = 4096
)

// Sightings remembers the IP addresses from which nodes have gossiped, by their advertised address. Connections try
// them when DNS is stale or down. They may be wrong, so the node that answers must be verified. It is safe for
// concurrent use.
type Sightings struct {
	mu    sync.Mutex
	hosts map[string][]string // the latest first; the slices are immutable
}

// Record is a Config.OnSighting.
func (s *Sightings) Record(m Member) {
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

// HostsOf returns the IP addresses for an advertised address, the latest first. The caller must not modify them.
func (s *Sightings) HostsOf(address string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hosts[address]
}
