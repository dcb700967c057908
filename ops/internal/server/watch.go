package server

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/await"
)

// watchInterval is the time between reads of a watched file. Polling, unlike file notifications, also follows
// swapped symbolic links and works on network file systems.
const watchInterval = time.Second

// watcher reloads certificates and keys when their files change.
type watcher struct {
	ctx    context.Context
	stop   context.CancelFunc
	log    *slog.Logger
	failed *prometheus.GaugeVec
	// lastErrors maps each setting whose files are invalid to the error text.
	lastErrors sync.Map
}

func newWatcher(log *slog.Logger, reg prometheus.Registerer) *watcher {
	w := &watcher{log: log, failed: prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "mortise_reload_failed",
		Help: "1 while the files of a setting are invalid and their last valid version is in use.",
	}, []string{"setting"})}
	w.ctx, w.stop = context.WithCancel(context.Background())
	reg.MustRegister(w.failed)
	return w
}

// watch calls reload periodically until stop is called. It logs each change and each distinct error once. stop does not
// wait for the goroutine, so that a blocked read cannot delay a shutdown.
func (w *watcher) watch(setting string, reload func() (changed bool, err error)) {
	failed := w.failed.WithLabelValues(setting)
	go func() {
		for lastError := ""; await.Receive(w.ctx, await.Next(watchInterval)); {
			changed, err := reload()
			switch {
			case err == nil:
				if changed || lastError != "" {
					w.log.Info("reloaded files", "setting", setting)
				}
				lastError = ""
				failed.Set(0)
				w.lastErrors.Delete(setting)
			case err.Error() != lastError:
				lastError = err.Error()
				failed.Set(1)
				w.lastErrors.Store(setting, lastError)
				w.log.Error("files were not reloaded; keeping the last valid version", "setting", setting, "error", err)
			}
		}
	}()
}

// errors returns the current error of each setting whose files are invalid.
func (w *watcher) errors() (all []string) {
	for setting, text := range w.lastErrors.Range {
		all = append(all, fmt.Sprint(setting, ": ", text))
	}
	slices.Sort(all)
	return all
}
