package server

import (
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/proto/clusterkey"
	"github.com/prometheus/client_golang/prometheus"
)

// openKeys returns the cluster keys, which follow cluster_key_file if that is their source.
func (s *Server) openKeys(c *config.Loaded) *clusterkey.Ring {
	ring := clusterkey.NewRing(c.Keys)
	s.registry.MustRegister(keyCollector{ring})
	if file := c.ClusterKeyFile; file != "" {
		s.watcher.watch("cluster_key_file", func() (bool, error) {
			keys, err := config.ReadKeyFile(file)
			return err == nil && ring.Set(keys), err
		})
	}
	return ring
}

// keyCollector exports the loaded keys, so that an admin can tell when a step of a rotation has reached all servers.
type keyCollector struct{ ring *clusterkey.Ring }

var keyDesc = prometheus.NewDesc("mortise_key_info", "The cluster keys that this process has loaded.",
	[]string{"key_id", "key_role"}, nil)

func (keyCollector) Describe(ch chan<- *prometheus.Desc) { ch <- keyDesc }

func (c keyCollector) Collect(ch chan<- prometheus.Metric) {
	for _, k := range c.ring.Keys() {
		ch <- prometheus.MustNewConstMetric(keyDesc, prometheus.GaugeValue, 1, k.ID, string(k.Role))
	}
}
