package peertable

import (
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestStanding(t *testing.T) {
	const (
		steady   = placementv1.LinkStanding_LINK_STANDING_UNSPECIFIED
		untested = placementv1.LinkStanding_LINK_STANDING_UNTESTED
		late     = placementv1.LinkStanding_LINK_STANDING_LATE
	)
	// In each round, the probe is missed (-), or answered by a process (a, b), or by process a with a stalled disk (A).
	well := func(rounds int) string { return strings.Repeat("a", rounds) }
	for name, c := range map[string]struct {
		rounds string
		want   placementv1.LinkStanding
	}{
		"new node":                     {well(9), untested},
		"new node that is well":        {well(10), steady},
		"new node that misses probes":  {"aaaaa-aaaaaaaaa-aaaaa", untested},
		"occasional misses":            {well(10) + "-aaaaaaaaa-a-", steady},
		"outage":                       {well(10) + "---", late},
		"soon after an outage":         {well(10) + "----------" + well(9), late},
		"after an outage":              {well(10) + "----------" + well(10), steady},
		"good period of a lossy link":  {well(10) + "--a-aa---" + well(40), late},
		"lossy link that was repaired": {well(10) + "--a-aa---" + well(60), steady},
		"disk that keeps stalling":     {well(10) + "AAAA" + well(20) + "AAAA" + well(20), late},
		"restart":                      {well(10) + "--------bbb", untested},
		"some time after a restart":    {well(10) + "--------bbbbbbbbbb", steady},
	} {
		table := New(nil)
		table.SetNodes(0, []Node{{ID: 1}})
		for _, round := range c.rounds {
			if probe := table.Tick(0)[0]; round != '-' {
				table.Answered(0, probe,
					&nodev1.PeerState{Node: 1, Process: uint64(round | ' '), DiskStalled: round == 'A'})
			}
		}
		table.Tick(0)
		if got := table.Links(0)[0].Standing; got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
