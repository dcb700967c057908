package locality

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"pgregory.net/rapid"
)

// cluster is one pin whose names callers ask for, with whoever decides on it.
type cluster struct {
	Chooser
	now  time.Duration
	home string
	auto bool
	more []*placementv1.Pin
}

// run looks every 10 s for so long and returns the moves, which are carried out.
func (c *cluster) run(d time.Duration, callers string) (moves []Suggestion) {
	for end := c.now + d; c.now < end; {
		c.now += 10 * time.Second
		p := world()
		p.Pins = append([]*placementv1.Pin{{Region: "eu"}, {Prefix: "a/", Region: c.home, Automatic: c.auto}}, c.more...)
		if callers != "" {
			p.ask("a/", c.home, callers)
		}
		for _, s := range c.Choose(c.now, p) {
			c.home = s.To
			moves = append(moves, s)
		}
	}
	return moves
}

func TestChooser(t *testing.T) {
	const minute = time.Minute
	c := cluster{home: "eu", auto: true}
	if got := c.run(Rest-minute, "us 100"); got != nil {
		t.Fatalf("it moved although nobody knows when it last did: %v", got)
	}
	if got := c.run(2*minute, "us 100"); len(got) != 1 || got[0].To != "us" || got[0].Prefix != "a/" {
		t.Fatalf("it stayed where nobody asks for it: %v", got)
	}
	if got := c.run(Rest-2*minute, "eu 100"); got != nil {
		t.Fatalf("it moved twice within %v: %v", Rest, got)
	}
	if got := c.run(Held-minute, "us 100"); got != nil {
		t.Fatal("its callers came back, and it moved")
	}
	if got := c.run(Held-minute, "eu 100"); got != nil {
		t.Fatalf("it moved after less than %v: %v", Held, got)
	}
	if got := c.run(10*time.Second, ""); got != nil {
		t.Fatal("nobody asked, and it moved")
	}
	if got := c.run(Held-minute, "eu 100"); got != nil {
		t.Fatalf("a silence in between did not count: %v", got)
	}
	if got := c.run(2*minute, "eu 100"); len(got) != 1 || got[0].To != "eu" {
		t.Fatalf("it stayed for good: %v", got)
	}
	for name, callers := range map[string]string{"less than a third": "eu 75, us 100", "nobody gains": "eu 100"} {
		if got := c.run(3*Rest, callers); got != nil {
			t.Errorf("%s: %v", name, got)
		}
	}
	c.auto = false
	if got := c.run(3*Rest, "us 100"); got != nil {
		t.Errorf("nobody allowed it, and it moved: %v", got)
	}
	c.auto = true
	if got := c.run(Held+minute, "us 100"); len(got) != 1 {
		t.Errorf("it was allowed after hours at one place, and took longer than %v: %v", Held, got)
	}
}

// TestChooserIsCalm: whatever callers do, a pin stays for Rest.
func TestChooserIsCalm(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := cluster{home: "eu", auto: true}
		last := time.Duration(0)
		for range rapid.IntRange(1, 10).Draw(t, "changes") {
			callers := rapid.SampledFrom([]string{"us 100", "eu 100", "ap 100", "ap 40, eu 50, us 60", ""}).Draw(t, "callers")
			for range rapid.IntRange(1, 60).Draw(t, "minutes") {
				for range c.run(time.Minute, callers) {
					if c.now-last < Rest {
						t.Fatalf("moved at %v and at %v", last, c.now)
					}
					last = c.now
				}
			}
		}
	})
}
