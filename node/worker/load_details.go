package worker

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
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

// nameDetail accumulates the details of a nodev1.HotName. The record methods accept a nil receiver.
type nameDetail struct {
	clients *sketch.Window
	// The sums cover the time from since. They are halved whenever that period reaches detailWindow.
	since                   time.Duration
	waited, waits, rejected float64
}

func (d *nameDetail) recordAttempt(now Time, client string) {
	if d != nil && client != "" {
		d.clients.Add(now, client, 1)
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

// describe adds the details of the observed names that are still among the busiest, and starts observing the others.
func (t *nameDetails) describe(now time.Duration, busiest []*nodev1.HotName) {
	observed := nameDetails{}
	for _, n := range busiest {
		if n.Count-n.ErrorBound < minDetailedAcquires {
			continue
		}
		d := (*t)[n.Name]
		if d == nil {
			d = &nameDetail{clients: sketch.NewWindow(namesWindow, trackedClients, now), since: now}
		}
		d.describe(now, n)
		observed[n.Name] = d
	}
	*t = observed
}

func (d *nameDetail) describe(now time.Duration, n *nodev1.HotName) {
	if top := d.clients.Recent(now).Top(1); len(top) > 0 {
		n.BusiestClient = top[0].Name
	}
	period := now - d.since
	n.MeanWaitUs = uint64(time.Duration(d.waited / max(d.waits, 1)).Microseconds())
	n.RejectedRate = d.rejected / max(period, time.Second).Seconds()
	if period >= detailWindow {
		d.since, d.waited, d.waits, d.rejected = now-period/2, d.waited/2, d.waits/2, d.rejected/2
	}
}
