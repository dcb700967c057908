package server

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// testLimitsVariable lets tests of real processes reach the limits of workers and shards in seconds. It is not a
// supported setting. Its value is JSON, such as {"Shard": {"Holds": 1000}, "Worker": {"ReadBytes": 65536}}.
const testLimitsVariable = "MORTISE_TEST_LIMITS"

func applyTestLimits(h *host.Config) error {
	text := os.Getenv(testLimitsVariable)
	if text == "" {
		return nil
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(&struct {
		Worker    *worker.Limits
		Shard     *shard.Limits
		Snapshots *worker.SnapshotPolicy
	}{&h.WorkerLimits, &h.ShardLimits, &h.Snapshots}); err != nil {
		return fmt.Errorf("%s: %w", testLimitsVariable, err)
	}
	h.Logger.Warn("the limits of this node are changed for a test", "variable", testLimitsVariable)
	return h.ShardLimits.Validate()
}
