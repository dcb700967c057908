package nodestatus

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

func expiryOf(holds int) *worker.Loss {
	l := &worker.Loss{Counted: true, Loss: shard.Loss{Reason: shard.ReasonExpired, Holds: holds}}
	for i := range holds {
		l.Listed = append(l.Listed, shard.LostHold{Name: fmt.Sprint("a/", i), Token: shard.Token(i + 1)})
	}
	return l
}

func TestLossesAreNamedWhileThereIsRoom(t *testing.T) {
	var sr Reporter
	sr.RecordLoss(expiryOf(40))
	if _, recent := sr.losses.report(time.Now()); len(recent) != 40 {
		t.Errorf("got %d records of 40 holds", len(recent))
	}
	for range 64 {
		sr.RecordLoss(expiryOf(shard.MaxLostListed))
	}
	if total, recent := sr.losses.report(time.Now()); total != uint64(len(recent)) {
		t.Errorf("a large session has displaced %d records", total-uint64(len(recent)))
	}
}
