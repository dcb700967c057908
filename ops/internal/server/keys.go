package server

import (
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/observe/scrape"
	"github.com/mortise-lock/mortise/ops/internal/config"
)

// openKeys returns the cluster keys, which follow cluster_key_file if that is their source.
func (s *Server) openKeys(c *config.Loaded) *clusterkey.Ring {
	ring := clusterkey.NewRing(c.Keys)
	// The metric tells an admin when a step of a rotation has reached all servers.
	s.registry.MustRegister(scrape.Func(func(m scrape.Metrics) {
		info := m.Labeled("mortise_key_info", "The cluster keys that this process has loaded.", "key_id", "key_role")
		for _, k := range ring.Keys() {
			info(1, k.ID, string(k.Role))
		}
	}))
	if file := c.ClusterKeyFile; file != "" {
		s.watcher.watch("cluster_key_file", func() (bool, error) {
			keys, err := config.ReadKeyFile(file)
			return err == nil && ring.Set(keys), err
		})
	}
	return ring
}
