//go:build system

package guides

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
)

func TestMain(m *testing.M) {
	defer postgres.Stop()
	e2e.Main(m)
}
