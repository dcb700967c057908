//go:build system

package programs

import (
	"strings"
	"testing"
)

// TestReleasedSDKsUnderLimits checks that the released SDKs follow a limit that is a setting, and that a pattern
// affects neither their groups nor their pools.
func TestReleasedSDKsUnderLimits(t *testing.T) {
	out := bash(t, `set -e
drivers=$(ops/test/upgrade/drivers.sh `+release+`)
go test -v -count=1 -vet=off -tags system ./ops/test/conformance -run '^TestLimitsOfRelease$' \
	-released-drivers "$drivers"`)
	if !strings.Contains(out, "--- PASS: TestLimitsOfRelease/") {
		t.Errorf("the test has not run:\n%s", out)
	}
}
