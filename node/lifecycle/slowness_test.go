package lifecycle

import (
	"math"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const ms = time.Millisecond

// nodeState is the constant delay, CPU use and CPU limit of a node.
type nodeState struct {
	delay       Delay
	used, cores float64
}

var (
	healthy   = nodeState{Delay{ms, 2 * ms, ms}, 0.1, 2}
	throttled = nodeState{Delay{50 * ms, 150 * ms, ms}, 0.03, 0.03}
	slowDisk  = nodeState{Delay{ms, 60 * ms, ms}, 0.1, 2}
	paused    = nodeState{Delay{400 * ms, 2 * ms, ms}, 0.1, 2}

	busySlowDisk = nodeState{slowDisk.delay, 1.5, 2}
)

// comparedNodes runs the meters of several nodes, and the comparison of the first.
type comparedNodes struct {
	now        time.Duration
	meters     [5]DelayMeter
	cpu        [5]time.Duration
	reports    [5]PeerReport
	comparison Comparison
	slowness   *Slowness
}

// run returns the time for which the first node was slow. That node sees each report one period late.
func (c *comparedNodes) run(d time.Duration, nodes ...nodeState) (slowFor time.Duration) {
	const step = 250 * ms
	for range d / step {
		c.now += step
		for i, n := range nodes {
			c.cpu[i] += time.Duration(n.used * float64(step))
			if r, ok := c.meters[i].Observe(c.now, c.cpu[i], n.delay); ok && i == 0 {
				c.slowness = c.comparison.Update(c.now, r, n.cores, c.reports[1:len(nodes)])
			} else if ok {
				c.reports[i] = PeerReport{r.High, n.cores}
			}
		}
		if c.slowness.Impairs() {
			slowFor += step
		}
	}
	return slowFor
}

func TestComparison(t *testing.T) {
	const (
		none    = placementv1.SlowResource_SLOW_RESOURCE_UNSPECIFIED
		process = placementv1.SlowResource_SLOW_RESOURCE_PROCESS
		disk    = placementv1.SlowResource_SLOW_RESOURCE_DISK
		network = placementv1.SlowResource_SLOW_RESOURCE_NETWORK
	)
	saturated, almostSaturated := nodeState{throttled.delay, 0.15, 0.15}, nodeState{healthy.delay, 0.12, 0.15}
	for name, test := range map[string]struct {
		nodes []nodeState
		want  placementv1.SlowResource
	}{
		"CPU quota":             {[]nodeState{throttled, healthy, healthy}, process},
		"slow disk":             {[]nodeState{slowDisk, healthy, healthy}, disk},
		"delayed packets":       {[]nodeState{{Delay{ms, ms, 40 * ms}, 0.1, 2}, healthy, healthy}, network},
		"two of five":           {[]nodeState{slowDisk, throttled, healthy, healthy, healthy}, disk},
		"two of three":          {[]nodeState{slowDisk, slowDisk, healthy}, none},
		"small difference":      {[]nodeState{{Delay{ms, 18 * ms, ms}, 0.1, 2}, healthy, healthy}, none},
		"small ratio":           {[]nodeState{{Delay{ms, 150 * ms, ms}, 0.1, 2}, slowDisk, slowDisk}, none},
		"all slow at once":      {[]nodeState{slowDisk, slowDisk, slowDisk}, none},
		"first to be saturated": {[]nodeState{saturated, almostSaturated, almostSaturated}, none},
		"only node":             {[]nodeState{slowDisk}, none},
		"paused without peers":  {[]nodeState{paused}, process},
		"busy with a slow disk": {[]nodeState{busySlowDisk, healthy, healthy}, disk},
	} {
		var c comparedNodes
		c.run(time.Minute, slices.Repeat([]nodeState{healthy}, len(test.nodes))...)
		got := none
		if c.run(10*time.Second, test.nodes...) > 0 {
			got = c.slowness.Resource
		}
		if got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

func TestBriefFaultsMakeNoNodeSlow(t *testing.T) {
	var c comparedNodes
	c.run(time.Minute, healthy, healthy)
	c.now += time.Hour
	if c.run(250*ms, nodeState{Delay{Process: time.Hour}, 0, 2}, healthy)+c.run(time.Minute, healthy, healthy) > 0 {
		t.Error("one pause made the node slow")
	}
	if c.run(2*time.Second, slowDisk, healthy)+c.run(time.Minute, healthy, healthy) > 0 {
		t.Error("two seconds of slow syncs made the node slow")
	}
}

func TestIdleDiskIsNoBetter(t *testing.T) {
	var c comparedNodes
	c.run(time.Second, slowDisk, slowDisk)
	if c.run(time.Minute, slowDisk, nodeState{cores: 2}) > 0 {
		t.Error("the node is slow, although its peer has the same disk")
	}
	c.run(time.Minute, healthy, healthy)
	c.run(time.Second, healthy, slowDisk)
	if c.run(time.Minute, slowDisk, nodeState{cores: 2}) == 0 {
		t.Error("the peer's last sync hides the slow disk")
	}
}

// The timer's samples miss the short pauses of a CPU quota in some periods, while syncs and probes are still delayed.
func TestMissedPausesAreBlamedOnProcess(t *testing.T) {
	for _, missed := range []Delay{{ms, 300 * ms, ms}, {ms, ms, 300 * ms}} {
		var c comparedNodes
		c.run(10*time.Second, throttled, healthy)
		c.run(5*time.Second, nodeState{missed, throttled.used, throttled.cores}, healthy)
		if got := c.slowness.Resource; got != placementv1.SlowResource_SLOW_RESOURCE_PROCESS {
			t.Errorf("after delays of %v, the resource is %v", missed, got)
		}
	}
}

func TestOnePauseDoesNotHideSlowDisk(t *testing.T) {
	var c comparedNodes
	c.run(10*time.Second, healthy, healthy)
	c.run(time.Second, paused, healthy)
	c.run(5*time.Second, busySlowDisk, nodeState{healthy.delay, 0.1, 8})
	if got := c.slowness.Resource; got != placementv1.SlowResource_SLOW_RESOURCE_DISK {
		t.Errorf("the resource is %v", got)
	}
}

func TestPausedCores(t *testing.T) {
	busy, saturated := nodeState{healthy.delay, 1.9, 2}, nodeState{paused.delay, 1.9, 2}
	for name, test := range map[string]struct {
		seconds []nodeState // follow ten busy seconds
		want    float64
	}{
		"busy without pauses": {nil, 0},
		"stopped":             {[]nodeState{paused, paused}, paused.used},
		"saturated":           {[]nodeState{saturated, saturated}, saturated.used},
		"saturated 5 s ago":   {append([]nodeState{saturated}, slices.Repeat([]nodeState{healthy}, 5)...), 1.9},
		"saturated 8 s ago":   {append([]nodeState{saturated}, slices.Repeat([]nodeState{healthy}, 8)...), 0},
	} {
		var (
			meter    DelayMeter
			last     Reading
			now, cpu time.Duration
		)
		for _, n := range append(slices.Repeat([]nodeState{busy}, 10), test.seconds...) {
			now, cpu = now+time.Second, cpu+time.Duration(n.used*float64(time.Second))
			last, _ = meter.Observe(now, cpu, n.delay)
		}
		if math.Abs(last.PausedCores-test.want) > 0.001 {
			t.Errorf("%s: got %v cores, want %v", name, last.PausedCores, test.want)
		}
	}
}

func TestThrottledNodeStaysSlowWithoutWork(t *testing.T) {
	var c comparedNodes
	c.run(10*time.Second, throttled, healthy)
	idle := nodeState{healthy.delay, 0.01, throttled.cores}
	if got := c.run(20*time.Minute, idle, healthy); got != 20*time.Minute || c.slowness.RetainedFor == 0 {
		t.Errorf("the idle node was slow for %v of 20m: %+v", got, c.slowness)
	}
	if got := c.run(10*time.Second, idle, throttled); got != 10*time.Second {
		t.Error("a brief fault of its peer ended the node's slowness")
	}
	c.run(time.Minute, idle, throttled)
	if c.slowness != nil {
		t.Error("the node is slow, although its peer is no better")
	}
	if got := c.run(time.Minute, healthy, healthy); got > time.Second {
		t.Errorf("the node was slow for %v after its limit was raised", got)
	}
}

func TestPeriodicFaultsDoNotAccumulate(t *testing.T) {
	for _, interval := range []time.Duration{time.Minute, 20 * time.Minute, time.Hour} {
		var c comparedNodes
		for range 5 {
			c.run(5*time.Second, busySlowDisk, nodeState{healthy.delay, 0.1, 8})
			if got := c.run(interval, healthy, healthy); got < 10*time.Second || got > 15*time.Second {
				t.Errorf("a fault every %v left the node slow for %v", interval, got)
			}
		}
	}
}

func TestBriefFaultDoesNotRenewLongRetention(t *testing.T) {
	var c comparedNodes
	c.run(10*time.Second, throttled, healthy)
	idle := nodeState{healthy.delay, 0.01, throttled.cores}
	c.run(20*time.Minute, idle, healthy)
	c.run(5*time.Second, nodeState{slowDisk.delay, idle.used, idle.cores}, healthy)
	if got := c.run(time.Hour, idle, healthy); got.Round(time.Minute) != 10*time.Minute {
		t.Errorf("the node remained slow for %v, want 10m", got)
	}
}

func TestLongWaits(t *testing.T) {
	for sample, want := range map[Delay]bool{{Disk: time.Second}: true, {Network: time.Second}: false} {
		var m DelayMeter
		m.Observe(time.Second, 0, Delay{})
		m.Observe(2*time.Second, 0, sample)
		if r, _ := m.Observe(3*time.Second, 0, sample); r.LongWaits != want {
			t.Errorf("%+v: long waits: %v", sample, r.LongWaits)
		}
	}
}

func TestPeers(t *testing.T) {
	m := &placementv1.Map{
		Nodes: []*placementv1.Node{{Id: 1, Region: "eu"}, {Id: 2, Region: "eu"}, {Id: 3, Region: "us"}},
	}
	if ids := Peers(m, 1); !slices.Equal(ids, []uint64{2}) {
		t.Errorf("node 1 has the peers %v", ids)
	}
	if ids := Peers(m, 3); len(ids) > 0 {
		t.Errorf("the only node of a region has the peers %v", ids)
	}
}

func TestLongPausesImpairUnlessPeersAreNoBetter(t *testing.T) {
	for _, test := range []struct {
		nodes []nodeState
		want  bool
	}{
		{[]nodeState{paused}, true},
		{[]nodeState{paused, healthy, healthy}, true},
		{[]nodeState{paused, paused, healthy}, false},
		{[]nodeState{paused, paused, paused}, false},
	} {
		var c comparedNodes
		c.run(10*time.Second, test.nodes...)
		if c.slowness == nil || c.slowness.Impairs() != test.want {
			t.Errorf("%v: got %+v", test.nodes, c.slowness)
		}
	}
}
