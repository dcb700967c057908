package worker

import (
	"maps"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/sketch"
)

const (
	// minDetailedAcquires is the count from which a reported name is observed in detail, so that names that are used
	// once cost nothing.
	minDetailedAcquires = 10
	trackedClients      = 16
	// detailWindow is the period that a nameDetail covers, at most.
	detailWindow = 20 * time.Second
)

// nameDetails observes the busiest names of the previous load report.
type nameDetails map[string]*nameDetail

// nameDetail accumulates a load.NameDetail. The record methods accept a nil receiver.
type nameDetail struct {
	clients *sketch.Window
	// The sums cover the time from since. They are halved whenever that period reaches detailWindow.
	since                   time.Duration
	waited, waits, rejected float64
}

func (d *nameDetail) recordAttempt(now Time, client string) {
	if d != nil && client != "" {
		d.clients.Add(time.Duration(now), client, 1)
	}
}

func (d *nameDetail) recordWait(waited Time) {
	if d != nil {
		d.waited, d.waits = d.waited+float64(waited), d.waits+1
	}
}

func (d *nameDetail) recordRejection() {
	if d != nil {
		d.rejected++
	}
}

// report describes the observed names that are still among the busiest, and starts observing the others.
func (t *nameDetails) report(now time.Duration, busiest []sketch.Item) map[string]load.NameDetail {
	var out map[string]load.NameDetail
	for _, it := range busiest {
		if it.Count-it.Error < minDetailedAcquires {
			continue
		}
		if out == nil {
			out = map[string]load.NameDetail{}
		}
		if *t == nil {
			*t = nameDetails{}
		}
		if (*t)[it.Name] == nil {
			(*t)[it.Name] = &nameDetail{clients: sketch.NewWindow(namesWindow, trackedClients, now), since: now}
		}
		out[it.Name] = (*t)[it.Name].report(now)
	}
	maps.DeleteFunc(*t, func(name string, _ *nameDetail) bool { _, ok := out[name]; return !ok })
	return out
}

func (d *nameDetail) report(now time.Duration) (r load.NameDetail) {
	if top := d.clients.Recent(now).Top(1); len(top) > 0 {
		r.BusiestClient = top[0].Name
	}
	period := now - d.since
	r.MeanWait, r.RejectedRate = time.Duration(d.waited/max(d.waits, 1)), d.rejected/max(period, time.Second).Seconds()
	if period >= detailWindow {
		d.since, d.waited, d.waits, d.rejected = now-period/2, d.waited/2, d.waits/2, d.rejected/2
	}
	return r
}
