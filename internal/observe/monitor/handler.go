package monitor

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Handler serves the metrics of a registry. Once the server knows its cluster, every series has the cluster's ID in the
// label mortise_cluster, so that alert rules need not rely on how Prometheus labels its targets.
func (m *Monitor) Handler(reg *prometheus.Registry) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		labelled := reg
		if id := m.teams.Load().placement.GetClusterId(); id != "" {
			labelled = prometheus.NewRegistry()
			prometheus.WrapRegistererWith(prometheus.Labels{"mortise_cluster": id}, labelled).MustRegister(reg)
		}
		promhttp.HandlerFor(labelled, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
}
