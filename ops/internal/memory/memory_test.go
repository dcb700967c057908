package memory

import (
	"log/slog"
	"runtime"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestPressure(t *testing.T) {
	var level placementv1.MemoryPressure
	for _, step := range []struct {
		used uint64
		want placementv1.MemoryPressure
	}{
		{55, 0}, {56, High}, {51, High}, {69, High}, {70, Critical}, {65, Critical}, {64, High}, {50, 0},
		{90, Critical},
	} {
		if level = pressure(level, step.used, 100); level != step.want {
			t.Fatalf("at %d%%: got %v, want %v", step.used, level, step.want)
		}
	}
	if got := pressure(0, 1<<30, 0); got != 0 {
		t.Errorf("without a limit: got %v", got)
	}
}

func TestCollectionsAreNotified(t *testing.T) {
	collected := make(chan struct{}, 1)
	notifyOfCollections(t.Context(), collected)
	for i := range 10 {
		runtime.GC()
		select {
		case <-collected:
		case <-time.After(time.Minute):
			t.Fatalf("collection %d was not notified", i)
		}
	}
}

func TestPressureIsNotified(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "off") // so that Start leaves the runtime's limit alone
	m := Start(binaryBytes, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	defer m.Stop()
	select {
	case <-m.Measured():
	case <-time.After(time.Minute):
		t.Fatal("the pressure was not notified")
	}
	if !m.Critical() {
		t.Errorf("got %v at the notification, want critical pressure", m.Status())
	}
}
