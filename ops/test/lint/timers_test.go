package lint

import (
	"go/token"
	"slices"
	"strings"
	"testing"
)

// serverDirs have the code that runs in an idle server.
var serverDirs = []string{
	"gateway/", "internal/", "node/", "placement/", "ops/internal/gctuner/", "ops/internal/memory/",
	"ops/internal/server/",
}

// A ticker has a phase of its own, and so wakes an idle process separately.
func TestServersHaveNoTickers(t *testing.T) {
	for _, f := range goFiles(t) {
		if f.test || !slices.ContainsFunc(serverDirs, func(dir string) bool { return strings.HasPrefix(f.path, dir) }) {
			continue
		}
		f.uses(func(name string, pos token.Pos) {
			if name == "time.Tick" || name == "time.NewTicker" {
				t.Errorf("%s: use await.Every or await.Next instead of %s", position(pos), name)
			}
		})
	}
}
