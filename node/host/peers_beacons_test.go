package host

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
)

// TestClockSkewIsDiagnosed steps one node's clock in both directions, and asks that node and another.
func TestClockSkewIsDiagnosed(t *testing.T) {
	t.Parallel()
	var offset atomic.Int64
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 2 {
			cfg.Wall = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
	})
	c.init(1)
	c.ready()
	for d, want := range map[time.Duration]string{time.Hour: "ahead of", -time.Minute: "behind"} {
		offset.Store(int64(d))
		for _, n := range c.nodes[1:] {
			c.eventually("one finding about the skewed clock", func() bool {
				st, err := n.placement.ClusterStatus(t.Context(), nil)
				if err != nil {
					return false
				}
				var found []diagnosis.Finding
				for _, f := range diagnosis.Findings(diagnosis.State{Now: time.Now(), Cluster: st}) {
					if f.Kind == diagnosis.ClockSkew {
						found = append(found, f)
					}
				}
				return len(found) == 1 && found[0].Object == c.nodes[2].proc.Config.Name &&
					strings.Contains(found[0].Cause, want)
			})
		}
	}
}

func TestBeaconGaps(t *testing.T) {
	for name, c := range map[string]struct {
		// seqs is in the order of arrival. Each beacon is sent at the second of its number, plus 100 after a 0.
		seqs []uint64
		gaps uint32
	}{
		"in order":               {[]uint64{1, 2, 3, 4}, 0},
		"lost":                   {[]uint64{1, 3, 4, 8, 9}, 2},
		"reversed after pauses":  {[]uint64{1, 4, 3, 2, 7, 6, 5, 13, 12, 11, 10, 9, 8}, 0},
		"reversed and lost":      {[]uint64{1, 5, 4, 2, 6}, 1},
		"restart":                {[]uint64{7, 8, 0, 1, 2, 3}, 0},
		"lost after the restart": {[]uint64{7, 8, 0, 1, 3, 5}, 2},
	} {
		n := &Node{maps: new(storage.Maps), proc: process.New(Config{}, nil)}
		n.beacons = beacons{n: n, peers: map[uint64]*beaconPeer{1: {}}}
		var start, newest int64
		for _, seq := range c.seqs {
			if seq == 0 {
				start = 100
				continue
			}
			sent := 1000 * (start + int64(seq))
			newest = max(newest, sent)
			n.proc.Config.Wall = func() time.Time { return time.UnixMilli(newest) }
			data, _ := proto.Marshal(&placementv1.Beacon{Node: 1, Seq: seq, UnixMs: sent})
			n.beacons.receive(data)
		}
		p := n.beacons.peers[1]
		if p.gaps() != c.gaps || p.last.UnixMs != newest || slices.Max(p.offsets) != 0 {
			t.Errorf("%s: got %d gaps, the last beacon %v and the clock offsets %v; want %d, the newest and 0",
				name, p.gaps(), p.last, p.offsets, c.gaps)
		}
	}
}
