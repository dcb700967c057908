//go:build system

package sets

import (
	"testing"

	"github.com/mortise-lock/mortise/ops/test/e2e"
)

func TestMain(m *testing.M) { e2e.Main(m) }
