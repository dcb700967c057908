package locality

import (
	"fmt"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"pgregory.net/rapid"
)

// threeRegions has three regions: eu and us 80 ms apart, ap 200 ms from eu and 130 from us.
func threeRegions() ClusterState {
	d := make(RTTs)
	d.Add("eu", "us", 80*time.Millisecond)
	d.Add("eu", "ap", 200*time.Millisecond)
	d.Add("us", "ap", 130*time.Millisecond)
	return ClusterState{Regions: []string{"ap", "eu", "us"}, RTTs: d, Pins: []*placementv1.Pin{{Region: "eu"}}}
}

// addTraffic adds traffic, given as "region rate, region rate", on a prefix served in home.
func (p *ClusterState) addTraffic(prefix, home, callers string) {
	t := Traffic{Prefix: prefix, Region: home}
	for s := range strings.SplitSeq(callers, ", ") {
		c := Caller{}
		fmt.Sscan(s, &c.Region, &c.Rate)
		rtt, _ := p.RTTs.Between(c.Region, home)
		c.Latency.Observe(rtt+2*time.Millisecond, 100)
		t.From = append(t.From, c)
	}
	p.Traffic = append(p.Traffic, t)
}

func TestSuggest(t *testing.T) {
	pin := func(prefix, region string) *placementv1.Pin { return &placementv1.Pin{Prefix: prefix, Region: region} }
	for _, c := range []struct {
		name    string
		pins    []*placementv1.Pin
		traffic [][3]string
		want    string // prefix>region, in order
	}{
		{"callers at home", nil, [][3]string{{"a/", "eu", "eu 100"}}, ""},
		{"callers elsewhere", nil, [][3]string{{"a/", "eu", "us 100"}}, "a/>us"},
		{"most of them elsewhere", nil, [][3]string{{"a/", "eu", "eu 10, us 100"}}, "a/>us"},
		{"as many at home", nil, [][3]string{{"a/", "eu", "eu 100, us 100"}}, ""},
		{"in the middle", nil, [][3]string{{"a/", "eu", "ap 100, eu 10, us 60"}}, "a/>ap"},
		{
			"the largest gain first", nil, [][3]string{{"a/", "eu", "us 10"}, {"b/", "eu", "us 90"},
				{"c/", "eu", "eu 900"}}, "b/>us a/>us",
		},
		{"a pin moves with all its names", []*placementv1.Pin{pin("", "eu"), pin("te", "eu")},
			[][3]string{{"team/", "eu", "us 10"}, {"test/", "eu", "us 10"}, {"x/", "eu", "eu 100"}}, "te>us"},
		{
			"rehoming in progress", []*placementv1.Pin{pin("", "eu"), pin("a/", "us")},
			[][3]string{{"a/", "eu", "us 100"}}, "",
		},
		{"rate too low", nil, [][3]string{{"a/", "eu", "us 0.05"}}, ""},
		{"many callers with unknown RTT", nil, [][3]string{{"a/", "eu", "us 100, mars 50"}}, ""},
		{"few callers with unknown RTT", nil, [][3]string{{"a/", "eu", "us 100, mars 5"}}, "a/>us"},
	} {
		p := threeRegions()
		if c.pins != nil {
			p.Pins = c.pins
		}
		for _, x := range c.traffic {
			p.addTraffic(x[0], x[1], x[2])
		}
		var got []string
		for _, s := range Suggest(p) {
			got = append(got, s.Prefix+">"+s.To)
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %v, want %s", c.name, got, c.want)
		}
	}
}

func TestSuggestionText(t *testing.T) {
	p := threeRegions()
	p.addTraffic("orders/", "eu", "eu 12, us 288")
	got := Suggest(p)
	if len(got) != 1 {
		t.Fatalf("got %v", got)
	}
	const want = "names that begin with orders/ are closer to their callers in us than in eu: mean acquire latency " +
		"would be 5.2 ms instead of 79 ms; 288 acquires/s become faster, 12/s slower"
	if text := got[0].Text(); text != want {
		t.Errorf("got %s", text)
	}
}

// TestSuggestionsConverge checks that each suggestion reduces mean latency and that applying them converges.
func TestSuggestionsConverge(t *testing.T) {
	regions := rapid.SampledFrom([]string{"ap", "eu", "us"})
	rapid.Check(t, func(t *rapid.T) {
		p := threeRegions()
		p.Pins = pinsOf(rapid.SliceOfN(names, 0, 4).Draw(t, "pins")...)
		for _, pin := range p.Pins {
			pin.Region = regions.Draw(t, "home")
		}
		pins, seen := NewPins(p.Pins), make(map[string]bool)
		callers := make(map[string]string)
		for _, name := range rapid.SliceOfN(names, 0, 8).Draw(t, "names") {
			if prefix := pins.Prefix(name); !seen[prefix] {
				seen[prefix] = true
				callers[prefix] = fmt.Sprintf("%s %d", regions.Draw(t, "from"), rapid.IntRange(1, 100).Draw(t, "rate"))
				p.addTraffic(prefix, pins.Of(prefix).Region, callers[prefix])
			}
		}
		for round := 0; ; round++ {
			all := Suggest(p)
			if len(all) == 0 {
				return
			}
			if round > 12 {
				t.Fatalf("suggestions did not converge: %+v", all)
			}
			s := all[0]
			if s.Projected >= s.Current || s.Faster == 0 || s.From == s.To {
				t.Fatalf("no gain: %+v", s)
			}
			next := map[string]string{s.Prefix: s.To}
			prefixes := []string{s.Prefix}
			for _, pin := range p.Pins {
				prefixes = append(prefixes, pin.Prefix)
				if pin.Prefix != s.Prefix {
					next[pin.Prefix] = pin.Region
				}
			}
			p.Pins = pinsOf(prefixes...)
			for _, pin := range p.Pins {
				pin.Region = next[pin.Prefix]
			}
			pins = NewPins(p.Pins)
			was := p.Traffic
			p.Traffic = nil
			for _, x := range was {
				p.addTraffic(x.Prefix, pins.Of(x.Prefix).Region, callers[x.Prefix])
			}
		}
	})
}
