// Package monitor tells admins and teams how each team uses a server: it exports metrics per team, logs lost locks, and
// reports the shared resources that are full. The node and the gateway of a process share one Monitor.
//
// A team is an identity of the access policy, a client that a quota names, or a prefix that has a quota. Only the names
// of teams are used as label values, so a caller cannot create a time series by inventing a name. The series of a team
// start at zero when the settings first name the team, and are removed when the settings no longer name it.
package monitor

import (
	"cmp"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/observe/scrape"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
)

// Config configures a Monitor. All fields are optional.
type Config struct {
	// Server is the name of the node or gateway.
	Server string
	// HasShards enables the metrics that only the leaders of shards update.
	HasShards bool
	Logger    *slog.Logger
	// Registry receives the metrics that name no team.
	Registry prometheus.Registerer
}

// Monitor observes one process. It is safe for concurrent use.
type Monitor struct {
	metrics, totals teamMetrics
	all             *team // the only subject of totals
	losses          *lossLogger
	resources       *resourceTable
	limits          atomic.Pointer[limitSample]

	updateMu sync.Mutex // serializes the writers of teams
	teams    atomic.Pointer[teamIndex]
}

// New returns a Monitor that knows no teams until SetMap is called.
func New(cfg Config) *Monitor {
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	m := &Monitor{
		metrics: newTeamMetrics(cfg.HasShards), totals: newTeamMetrics(cfg.HasShards),
		losses:    newLossLogger(log, cfg.Registry),
		resources: &resourceTable{server: cfg.Server, log: log, byName: map[string]*resource{}},
	}
	m.all = m.totals.add(quota.Subject{Scope: quota.Client, Name: allClients})
	cfg.Registry.MustRegister(scrape.Func(m.resources.export))
	if cfg.HasShards {
		m.metrics.registry.MustRegister(scrape.Func(m.exportLimits))
	}
	m.teams.Store(m.newIndex(nil, new(teamIndex)))
	return m
}
