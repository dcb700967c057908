package cli

import (
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"
)

// predecessorProbeInterval is how often an init checks that the exported cluster is still stopped.
const predecessorProbeInterval = 5 * time.Second

// predecessor holds the flags with which server init replaces an exported cluster.
type predecessor struct {
	file       string
	stoppedAt  time.Time // zero if unknown
	longestTTL time.Duration
	export     *placementv1.ClusterExport // nil without --from
}

func (p *predecessor) add(f *pflag.FlagSet) {
	f.StringVar(&p.file, "from", "", "inherit the configuration in this file from 'mortise cluster export'")
	f.TimeVar(&p.stoppedAt, "stopped-at", time.Time{}, []string{time.RFC3339},
		"with --from: when the last old node stopped, in RFC 3339 (default now)")
	f.DurationVar(&p.longestTTL, "longest-ttl", time.Duration(shard.MaxTTL+shard.MaxLockDelay),
		"with --from: the longest TTL plus lock-delay of the old clients")
}

// load reads the export and validates the flags.
func (p *predecessor) load(f *pflag.FlagSet, now time.Time) (err error) {
	const next = "mortise server init --help"
	if !f.Changed("from") {
		if f.Changed("stopped-at") || f.Changed("longest-ttl") {
			return usagef(next, "--stopped-at and --longest-ttl require --from")
		}
		return nil
	}
	if p.export, err = readExport(p.file); err != nil {
		return usagef(next, "--from: %v", err)
	}
	switch exported := time.UnixMilli(int64(p.export.ExportedUnixMs)).Truncate(time.Second); {
	case p.longestTTL < time.Duration(shard.MinTTL):
		return usagef(next, "--longest-ttl must be at least %v, got %v", time.Duration(shard.MinTTL), p.longestTTL)
	case p.stoppedAt.After(now):
		return usagef(next, "--stopped-at must not be in the future")
	case !p.stoppedAt.IsZero() && p.stoppedAt.Before(exported):
		return usagef(next, "--stopped-at must not precede the export, which the cluster served at %s",
			formatTime(p.export.ExportedUnixMs))
	}
	return nil
}

// warning returns the text to append to the confirmation prompt.
func (p *predecessor) warning() string {
	if p.export == nil {
		return ""
	}
	return fmt.Sprintf(`
It replaces cluster %s, exported at %s with %s.
WARNING: all nodes of that cluster must be stopped and must never start again. Otherwise
each lock can have one holder in either cluster.`,
		p.export.ClusterId, formatTime(p.export.ExportedUnixMs), describeExport(p.export))
}

// leasesEnd returns when the last lease of the old cluster ends, given that it was found stopped at checked. The margin
// covers the clock rates of the client and of this host.
func (p *predecessor) leasesEnd(checked time.Time) time.Time {
	stopped := p.stoppedAt
	if stopped.IsZero() {
		stopped = checked
	}
	return stopped.Add(p.longestTTL + p.longestTTL/50)
}

// awaitLeases returns once the leases of the exported cluster have ended. Until then it repeats q as a dry run, which
// fails if a node of that cluster is running. It returns a map only if the new cluster already exists.
func (p *predecessor) awaitLeases(
	cmd *cobra.Command, a *app, q *placementv1.InitRequest, wait *waitOptions,
) (*placementv1.Map, error) {
	if p.export == nil {
		return nil, nil
	}
	check := proto.CloneOf(q)
	check.DryRun = true
	m, err := a.initCluster(cmd, check, wait)
	end := p.leasesEnd(time.Now())
	for first := true; m == nil && err == nil && time.Until(end) > 0; first = false {
		if first {
			a.logf("waiting %v until the old cluster's leases have ended; see --stopped-at and --longest-ttl",
				time.Until(end).Round(time.Second))
		}
		if err = a.sleep(cmd.Context(), min(time.Until(end), predecessorProbeInterval)); err == nil {
			m, err = a.initCluster(cmd, check, wait)
		}
	}
	return m, err
}
