package cli

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// nodeDetails is the JSON output of node show.
type nodeDetails struct {
	nodeRow
	DiskFreeBytes uint64           `json:"disk_free_bytes"`
	Certificates  []certificateRow `json:"certificates"`
	Shards        []hostedShard    `json:"shards"`
	Findings      []findingRow     `json:"findings"`
}

type certificateRow struct {
	File      string `json:"file"`
	ExpiresAt string `json:"expires_at"`
}

// hostedShard is a shard from the perspective of one of its nodes.
type hostedShard struct {
	Shard uint32 `json:"shard"`
	// State, Leader, Commit, Holds and Waits are as in shardRow.
	State   string     `json:"state"`
	Leader  string     `json:"leader"`
	Commit  uint64     `json:"commit_index"`
	Holds   uint64     `json:"holds"`
	Waits   uint64     `json:"waits"`
	Replica replicaRow `json:"replica"`
}

func nodeDetailsOf(st *placementv1.ClusterStatusResponse, n *placementv1.Node) nodeDetails {
	nodes, shards := statusRows(st)
	d := nodeDetails{
		nodeRow: nodes[slices.Index(st.Map.Nodes, n)], Certificates: []certificateRow{}, Shards: []hostedShard{},
	}
	for _, s := range st.Nodes {
		if s.Node != n.Id {
			continue
		}
		d.DiskFreeBytes = s.DiskFreeBytes
		for _, c := range s.Certificates {
			d.Certificates = append(d.Certificates, certificateRow{c.File, formatTime(uint64(c.NotAfterUnixMs))})
		}
	}
	for _, s := range shards {
		if i := slices.IndexFunc(s.Replicas, func(r replicaRow) bool { return r.Node == n.Name }); i >= 0 {
			d.Shards = append(d.Shards, hostedShard{s.ID, s.State, s.Leader, s.Commit, s.Holds, s.Waits, s.Replicas[i]})
		}
	}
	d.Findings = slices.DeleteFunc(diagnose(diagnosis.State{Now: time.Now(), Cluster: st}).Findings,
		func(f findingRow) bool { return f.Object != n.Name })
	return d
}

// summary returns the node's properties and findings as text.
func (d nodeDetails) summary() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "node\t%s (ID %d), region %s, zone %s\n", d.Name, d.ID, d.Region, orDash(d.Zone))
	fmt.Fprintf(w, "state\t%s%s, admin state %s\n", d.liveState(), parenthesize(d.Error+d.NotReady), d.AdminState)
	fmt.Fprintf(w, "addresses\t%s, gateway %s, HTTP %s\n", d.Address, orDash(d.GatewayAddress), orDash(d.HTTPAddress))
	if d.Reachable {
		fmt.Fprintf(w, "process\tversion %s, PID %d, up %s\n", orDash(d.Version), d.PID, formatUptime(d.UptimeMS))
		fmt.Fprintf(w, "disk\t%d MiB used, %d MiB free, fsync p50 %s, p99 %s\n", d.DiskBytes>>20, d.DiskFreeBytes>>20,
			formatMicros(d.FsyncP50US), formatMicros(d.FsyncP99US))
		fmt.Fprintf(w, "replicas\t%d, of which %d lead\n", d.Replicas, d.Leaders)
	}
	for _, c := range d.Certificates {
		fmt.Fprintf(w, "tls.%s\texpires %s\n", c.File, c.ExpiresAt)
	}
	_ = w.Flush() // a Builder does not fail
	for _, f := range d.Findings {
		b.WriteString("\n")
		f.write(&b)
	}
	return b.String()
}

func newNodeShow(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NODE",
		Short: "Show a node's status, problems and replicas",
		Long: example("mortise node show n2") +
			`Shows a node's version, uptime, disk and certificates, the findings of 'mortise
cluster diagnose' that concern it, and its replicas. NODE is a name or an ID. For a
node that is down, it shows the connection error and the affected shards.

  APPLIED  the last log entry that the node's replica has applied
  COMMIT   the last entry that the shard's leader has committed
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one node"),
	}
	a.complete(a.outputFlags(c), a.nodeNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		st, err := a.clusterStatus(cmd.Context(), "node show")
		if err != nil {
			return err
		}
		n := nodeNamed(st.Map, args[0])
		if n == nil {
			return noNode(args[0])
		}
		d := nodeDetailsOf(st, n)
		var table [][]string
		for _, s := range d.Shards {
			applied := fmt.Sprint(s.Replica.Applied)
			if !d.Reachable {
				applied = "-"
			}
			table = append(table, []string{
				fmt.Sprint(s.Shard), strings.ToLower(s.Replica.Role), s.State, orDash(s.Leader),
				applied, fmt.Sprint(s.Commit), fmt.Sprint(s.Holds), fmt.Sprint(s.Waits),
			})
		}
		if a.output != "json" {
			fmt.Fprintln(a.Out, d.summary())
		}
		return a.print(d, "SHARD ROLE STATE LEADER APPLIED COMMIT HOLDS WAITS", table)
	}
	return c
}

// liveState returns State, with "up" for an active node.
func (n nodeRow) liveState() string {
	if n.State == "active" {
		return "up"
	}
	return n.State
}

// formatUptime formats milliseconds with the two largest units, such as "3d4h" or "5m6s".
func formatUptime(ms uint64) string {
	switch s := ms / 1000; {
	case s >= 86400:
		return fmt.Sprintf("%dd%dh", s/86400, s%86400/3600)
	case s >= 3600:
		return fmt.Sprintf("%dh%dm", s/3600, s%3600/60)
	default:
		return (time.Duration(s) * time.Second).String()
	}
}
