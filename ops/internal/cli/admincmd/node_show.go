package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// nodeDetails is the result of node show.
type nodeDetails struct {
	nodeRow
	Links    []linkRow
	Shards   []hostedShard
	Findings []finding
}

// linkRow is the path from the node to another one.
type linkRow struct {
	Node  string
	RTTUs uint64
	// Fault is empty if the link works. Relay names the node through which calls take a detour, if any.
	Fault, Relay string
}

func linksOf(st *placementv1.ClusterStatusResponse, n *placementv1.Node) (links []linkRow) {
	rows := diagnosis.LinkMatrix(st, len(st.Map.Nodes)).Rows
	own := slices.IndexFunc(rows, func(r diagnosis.MatrixRow) bool { return r.Node == n })
	for i, c := range rows[own].Cells {
		if c.Fault != "" || c.RTTUs != 0 {
			links = append(links, linkRow{rows[i].Node.Name, c.RTTUs, c.Fault, c.Relay})
		}
	}
	return links
}

// hostedShard is a shard from the perspective of one of its nodes.
type hostedShard struct {
	shardRow
	Replica  replicaRow
	Replicas cli.Omit
}

// summary returns the node's properties as text.
func (d nodeDetails) summary() string {
	var lines []string
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	add("node\t%s (ID %d), region %s, zone %s", d.Name, d.Id, d.Region, cli.OrDash(d.Zone))
	state := d.State + cli.Parenthesize(d.Error+d.NotReady)
	if d.AdminState != "" && d.AdminState != d.State {
		state += ", " + d.AdminState
	}
	add("state\t%s", state)
	add("addresses\t%s, gateway %s, HTTP %s", d.Address, cli.OrDash(d.GatewayAddress), cli.OrDash(d.HttpAddress))
	if d.Reachable {
		add("process\tversion %s, PID %d, uptime %s, CPU %s, memory %s", cli.OrDash(d.Version), d.Pid,
			uptime(d.UptimeMs), cpu(d.Process), memory(d.Process))
		add("disk\t%d MiB used, %d MiB free, fsync p50 %s, p99 %s", d.DiskBytes>>20, d.DiskFreeBytes>>20,
			cli.Micros(d.FsyncP50Us), cli.Micros(d.FsyncP99Us))
		add("replicas\t%d, of which %d lead", d.Replicas, d.Leaders)
	}
	for _, c := range d.Certificates {
		add("tls.%s\texpires %s", c.File, cli.Timestamp(uint64(c.NotAfterUnixMs)))
	}
	for _, l := range d.Links {
		text := cmp.Or(l.Fault, "RTT "+cli.Micros(l.RTTUs))
		if l.Relay != "" {
			text += ", relayed by " + l.Relay
		}
		add("link to %s\t%s", l.Node, text)
	}
	return cli.Align(lines)
}

func newNodeShow(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NODE",
		Short: "Show a node's status, problems and replicas",
		Long: cli.Example("mortise node show n2") +
			`Shows a node's process, disk, certificates and links, the findings of 'mortise
cluster diagnose' that concern it, and its replicas. NODE is a name or an ID. For a
node that is down, it shows the connection error and the affected shards.

  APPLIED  the last log entry that the node's replica has applied
  COMMIT   the last entry that the shard's leader has committed
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one node"),
	}
	a.Complete(c, a.nodeNames)
	return a.Listing(c, func(ctx context.Context, args []string) error {
		st, err := a.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		n, err := findNode(st.Map, args[0])
		if err != nil {
			return err
		}
		d := nodeDetails{nodeRow: nodeRows(st)[slices.Index(st.Map.Nodes, n)], Links: linksOf(st, n)}
		d.Findings = slices.DeleteFunc(findings(diagnosis.State{Now: time.Now(), Cluster: st}),
			func(f finding) bool { return f.Object != n.Name && !slices.Contains(f.Nodes, n.Name) })
		t := cli.NewTable("SHARD ROLE STATE LEADER APPLIED COMMIT HOLDS WAITS")
		for _, s := range shardRows(st) {
			if i := slices.IndexFunc(s.Replicas, func(r replicaRow) bool { return r.Node == n.Name }); i >= 0 {
				r := s.Replicas[i]
				d.Shards = append(d.Shards, hostedShard{shardRow: s, Replica: r})
				t.Add(s.ID, r.Role, s.State, s.Leader, r.applied(), s.CommitIndex, s.Holds, s.Waits)
			}
		}
		return a.Print(d, d.summary(), formatFindings(d.Findings), t)
	})
}

// uptime formats milliseconds with the two largest units, such as "3d4h" or "5m6s".
func uptime(ms uint64) string {
	switch s := ms / 1000; {
	case s >= 86400:
		return fmt.Sprintf("%dd%dh", s/86400, s%86400/3600)
	case s >= 3600:
		return fmt.Sprintf("%dh%dm", s/3600, s%3600/60)
	default:
		return (time.Duration(s) * time.Second).String()
	}
}
