package peertable

import (
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

func TestExcludes(t *testing.T) {
	// Each node has a word with its verdicts on all nodes: late (L), missed a probe (m) or neither. In its own column,
	// it can have a stalled disk (S) or a long delay (D), or pause while it uses 95% (P) or 60% (p) of its one core. It
	// can also have eight cores (8), or not have reported its cores yet (0). The state of a node with the word "?" is
	// unknown.
	for name, c := range map[string]struct {
		matrix string
		want   []uint64
	}{
		"healthy":                       {"... ... ...", nil},
		"one failed link":               {".L. L.. ...", nil},
		"one short pause":               {".mm m.. m..", nil},
		"packet loss":                   {"... L.. m..", []uint64{1}},
		"loss that only the node sees":  {".Lm ... ...", []uint64{1}},
		"the node blames the others":    {".LL L.. L..", []uint64{1}},
		"unheard":                       {"? L.. L..", []uint64{1}},
		"stalled disk":                  {"S.. ... ...", []uint64{1}},
		"stalled, but needed":           {"S.L ..L ?", nil},
		"overload":                      {".mm L.m L..", nil},
		"a saturated leader":            {"P.. L.. L..", nil},
		"saturated, with a larger peer": {"P.. L8. L..", []uint64{1}},
		"saturated, with a new peer":    {"P.. L0. L..", []uint64{1}},
		"saturated and stalled":         {"SP. L.. L..", []uint64{1}},
		"busy, and losing packets":      {"p.. L.. m..", []uint64{1}},
		"saturated successors":          {"... LP. L.P", []uint64{1}},
		"a successor with long waits":   {"... LD. L..", nil},
		"the observer is cut off":       {"? L.L ?", nil},
		"a lossy region of two":         {"..... ..... Lm... mL... mm...", []uint64{1, 2}},
		"a short pause, and one is out": {".L... ? mL... mL... mL...", []uint64{2}},
		"two of five doubt":             {"..... ..... ..... L.... L....", nil},
		"two of five doubt, one is out": {".L... ? .L... LL... LL...", []uint64{1, 2}},
	} {
		var states []*nodev1.PeerState
		var voters, got []uint64
		for i, word := range strings.Fields(c.matrix) {
			s := &nodev1.PeerState{Node: uint64(i + 1), DiskStalled: strings.Contains(word, "S"), Cores: 1}
			for j, verdict := range word {
				switch other := uint64(j + 1); verdict {
				case 'L':
					s.Late, s.Missed = append(s.Late, other), append(s.Missed, other)
				case 'm':
					s.Missed = append(s.Missed, other)
				case 'D':
					s.DelayUs = 600_000
				case 'P':
					s.PausedCores = 0.95
				case 'p':
					s.PausedCores = 0.6
				case '0', '8':
					s.Cores = float64(verdict - '0')
				}
			}
			voters = append(voters, s.Node)
			if word != "?" {
				states = append(states, s)
			}
		}
		v := NewView(states)
		for _, node := range voters {
			if v.Suspected(node) && v.Excludes(node, voters) {
				got = append(got, node)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got the excluded nodes %v, want %v", name, got, c.want)
		}
	}
}

func TestHistoryOfProbes(t *testing.T) {
	// In each round, the probe is missed (-), or answered by the process with the given number.
	for rounds, want := range map[string]struct{ missed, late, known bool }{
		"111":            {false, false, true},
		"1--1":           {true, false, true},
		"1-11-11-1":      {true, true, true},
		"1---11111111":   {true, false, true},
		"1---1111111111": {false, false, true},
		"1----------":    {true, true, false},
		"1------2":       {true, false, true},
	} {
		table := New(nil)
		table.SetNodes(0, []Node{{ID: 1}})
		for _, process := range rounds {
			if probe := table.Tick(0)[0]; process != '-' {
				table.Answered(0, probe, &nodev1.PeerState{Node: 1, Process: uint64(process)})
			}
		}
		padded, self := table.Tick(0)[0].Padded, &nodev1.PeerState{Node: 2}
		v := table.View(self)
		if len(self.Missed) > 0 != want.missed || len(self.Late) > 0 != want.late || v.State(1) != nil != want.known ||
			padded != want.missed {
			t.Errorf("%s: got the states {%v} and {%v}, padded: %v; want %+v", rounds, self, v.State(1), padded, want)
		}
	}
}
