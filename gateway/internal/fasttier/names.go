package fasttier

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
	"github.com/mortise-lock/mortise/proto/fast"
)

// maxFastNames bounds the names in a gateway's report.
const maxFastNames = 64

// fastNames counts the fast acquires of the busiest names in the last minute. It is safe for concurrent use.
type fastNames struct {
	mu     sync.Mutex
	window *sketch.Window
}

func newFastNames() *fastNames {
	return &fastNames{window: sketch.NewWindow(time.Minute, maxFastNames, 0)}
}

// observe counts the acquires that reached the backend, granted or not.
func (f *fastNames) observe(outcomes []core.FastOutcome, now core.Time) {
	if len(outcomes) == 0 {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range outcomes {
		if o := &outcomes[i]; o.Verb == fast.Acquire && o.Name != "" {
			f.window.Add(now, o.Name, 1)
		}
	}
}

func (f *fastNames) report(now core.Time) *nodev1.FastNames {
	f.mu.Lock()
	// Dividing by a period shorter than a second would inflate the rates.
	recent, seconds := f.window.Recent(now), max(f.window.Covers(now), time.Second).Seconds()
	f.mu.Unlock()
	r := &nodev1.FastNames{MaxUnlistedRate: float64(recent.Missing()) / seconds}
	for _, it := range recent.Top(maxFastNames) {
		r.Names = append(r.Names, &placementv1.NameLoad{
			Name: it.Name, Rate: float64(it.Count) / seconds, ErrorBound: float64(it.Error) / seconds,
		})
	}
	return r
}
