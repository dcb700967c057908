package gossip

import (
	"fmt"
	"net"
)

// resolveAddresses returns the addresses to bind and to advertise; advertise is nil if it is not configured.
// Memberlist accepts only IP literals: given a host name, it binds every interface and fails to advertise.
func resolveAddresses(cfg Config) (bind, advertise *net.TCPAddr, err error) {
	if bind, err = net.ResolveTCPAddr("tcp", cfg.Listen); err != nil {
		return nil, nil, fmt.Errorf("gossip.listen must be a host:port that resolves: %w", err)
	}
	if bind.IP == nil {
		bind.IP = net.IPv4zero
	}
	if cfg.Advertise == "" {
		return bind, nil, nil
	}
	network := "tcp" // prefers IPv4
	if bind.IP.To4() == nil && !bind.IP.IsUnspecified() {
		network = "tcp6"
	}
	if advertise, err = net.ResolveTCPAddr(network, cfg.Advertise); err != nil {
		return nil, nil, fmt.Errorf("gossip.advertise must be a host:port that resolves: %w", err)
	}
	return bind, advertise, nil
}
