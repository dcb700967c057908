package monitor

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Teams returns the metrics of each team. They name tenants, so they are not in Config.Registry.
func (m *Monitor) Teams() *prometheus.Registry { return m.metrics.registry }

// Totals returns the metrics of Teams for a caller that may not see the teams. They have one subject, which covers all
// clients, so the same alert rules apply.
func (m *Monitor) Totals() *prometheus.Registry { return m.totals.registry }

// Handler serves the metrics of the registries. Once the server knows its cluster, every series has the cluster's ID in
// the label mortise_cluster, so that alert rules need not rely on how Prometheus labels its targets.
func (m *Monitor) Handler(registries ...prometheus.Collector) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		all, labels := prometheus.NewRegistry(), prometheus.Labels{}
		if id := m.teams.Load().placement.GetClusterId(); id != "" {
			labels["mortise_cluster"] = id
		}
		prometheus.WrapRegistererWith(labels, all).MustRegister(registries...)
		promhttp.HandlerFor(all, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
}
