package locality

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"pgregory.net/rapid"
)

// cluster is a Chooser with one pin, for prefix a/.
type cluster struct {
	Chooser
	now  time.Duration
	home string
	auto bool
	more []*placementv1.Pin
}

// run calls Choose every 10 s for d, and applies and returns the moves.
func (c *cluster) run(d time.Duration, callers string) (moves []Suggestion) {
	for end := c.now + d; c.now < end; {
		c.now += 10 * time.Second
		p := threeRegions()
		p.Pins = append([]*placementv1.Pin{{Region: "eu"}, {Prefix: "a/", Region: c.home, Automatic: c.auto}},
			c.more...)
		if callers != "" {
			p.addTraffic("a/", c.home, callers)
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
	if got := c.run(MoveCooldown-minute, "us 100"); got != nil {
		t.Fatalf("a new Chooser moved the pin before a full cooldown: %v", got)
	}
	if got := c.run(2*minute, "us 100"); len(got) != 1 || got[0].To != "us" || got[0].Prefix != "a/" {
		t.Fatalf("got %v, want one move of a/ to us", got)
	}
	if got := c.run(MoveCooldown-2*minute, "eu 100"); got != nil {
		t.Fatalf("the pin moved twice within %v: %v", MoveCooldown, got)
	}
	if got := c.run(MinBetterDuration-minute, "us 100"); got != nil {
		t.Fatal("the pin moved although its callers are in its home region")
	}
	if got := c.run(MinBetterDuration-minute, "eu 100"); got != nil {
		t.Fatalf("the pin moved after less than %v: %v", MinBetterDuration, got)
	}
	if got := c.run(10*time.Second, ""); got != nil {
		t.Fatal("the pin moved without traffic")
	}
	if got := c.run(MinBetterDuration-minute, "eu 100"); got != nil {
		t.Fatalf("an idle period did not restart the timer: %v", got)
	}
	if got := c.run(2*minute, "eu 100"); len(got) != 1 || got[0].To != "eu" {
		t.Fatalf("got %v, want one move to eu", got)
	}
	for name, callers := range map[string]string{"less than a third": "eu 75, us 100", "no gain": "eu 100"} {
		if got := c.run(3*MoveCooldown, callers); got != nil {
			t.Errorf("%s: %v", name, got)
		}
	}
	c.auto = false
	if got := c.run(3*MoveCooldown, "us 100"); got != nil {
		t.Errorf("a non-automatic pin moved: %v", got)
	}
	c.auto = true
	if got := c.run(MinBetterDuration+minute, "us 100"); len(got) != 1 {
		t.Errorf("%v after the pin became automatic: got %v, want one move", MinBetterDuration, got)
	}
}

// TestChooserCooldown checks that no traffic pattern moves a pin twice within the cooldown.
func TestChooserCooldown(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := cluster{home: "eu", auto: true}
		last := time.Duration(0)
		for range rapid.IntRange(1, 10).Draw(t, "changes") {
			callers := rapid.SampledFrom([]string{"us 100", "eu 100", "ap 100", "ap 40, eu 50, us 60", ""}).Draw(t,
				"callers")
			for range rapid.IntRange(1, 60).Draw(t, "minutes") {
				for range c.run(time.Minute, callers) {
					if c.now-last < MoveCooldown {
						t.Fatalf("moved at %v and at %v", last, c.now)
					}
					last = c.now
				}
			}
		}
	})
}
