package diagnosis

import (
	"cmp"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Matrix has the links between nodes. Its columns are in the order of its rows.
type Matrix struct{ Rows []MatrixRow }

// MatrixRow has the links from one node.
type MatrixRow struct {
	Node  *placementv1.Node
	Cells []Cell
}

// Cell is one direction of a link. It is the zero value on the diagonal, and if nothing is known.
type Cell struct {
	// RTTUs is the last known RTT in microseconds.
	RTTUs uint64
	// Fault names the fault in a few words, or is empty. Detail has the evidence, if any.
	Fault, Detail string
	Severity      Severity
	// Relay names the node through which calls take a detour, if any.
	Relay string
}

// LinkMatrix returns the links between at most limit nodes, ordered by region and zone. It prefers the nodes at which
// the most faults end.
func LinkMatrix(st *placementv1.ClusterStatusResponse, limit int) (m Matrix) {
	s := &State{Cluster: st}
	edges := map[[2]uint64]edge{}
	for _, e := range s.edges() {
		if e.fault != nil {
			edges[[2]uint64{e.from.Id, e.to.Id}] = e
			if e.fault.symmetric {
				edges[[2]uint64{e.to.Id, e.from.Id}] = e
			}
		}
	}
	cell := func(from, to node) Cell {
		l := from.link(to)
		c := Cell{RTTUs: l.GetRttUs(), Detail: l.GetError()}
		if l.GetRelay() != 0 {
			c.Relay = placement.NodeName(st.Map, l.Relay)
		}
		if e, ok := edges[[2]uint64{from.Id, to.Id}]; ok {
			c.Fault, c.Detail = e.fault.label, e.evidence
		} else if failed(l) {
			c.Fault = strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(l.Failure.String(), "LINK_FAILURE_"),
				"_", " "))
		}
		if c.Fault != "" && !failed(l) {
			c.Severity = Warning
		}
		return c
	}
	nodes, faults := s.nodes(anyNode), map[uint64]int{}
	for _, from := range nodes {
		for _, to := range nodes {
			if cell(from, to).Fault != "" {
				faults[from.Id]++
				faults[to.Id]++
			}
		}
	}
	slices.SortStableFunc(nodes, func(a, b node) int { return cmp.Compare(faults[b.Id], faults[a.Id]) })
	nodes = nodes[:min(limit, len(nodes))]
	slices.SortFunc(nodes, func(a, b node) int {
		return cmp.Or(cmp.Compare(a.Region, b.Region), cmp.Compare(a.Zone, b.Zone), cmp.Compare(a.Id, b.Id))
	})
	for _, from := range nodes {
		row := MatrixRow{Node: from.Node}
		for _, to := range nodes {
			row.Cells = append(row.Cells, cell(from, to))
		}
		m.Rows = append(m.Rows, row)
	}
	return m
}
