package worker

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// TestStampBehindImport encodes a command of a sweep after the shard's generation has passed that of the map, which has
// never had a limit. The entry must decode, and the shard must refuse the stamp.
func TestStampBehindImport(t *testing.T) {
	r := &shardEnv{env: &env{mapGeneration: 7}, m: shard.New(shard.Config{ID: 1, Floor: 1})}
	apply := func(s shard.LimitStamp) shard.Status {
		t.Helper()
		var out shard.ApplyResult
		b := shard.Batch{Commands: []shard.Command{{Kind: shard.KindApplyLimit, Setting: s}}}
		if err := r.m.Apply(r.m.Applied()+1, 1, b.AppendTo(nil), &out); err != nil {
			t.Fatal(err)
		}
		return out.Results[0].Status
	}
	apply(shard.LimitStamp{Generation: 9})
	if got := apply(r.limitStamp("")); got != shard.StatusStaleLimits {
		t.Errorf("got the status %d, want StatusStaleLimits", got)
	}
}

func TestDescribedSettingIsOwnedByItsTeam(t *testing.T) {
	got := describeSetting(&lockv1.LimitSetting{Pattern: "jobs/*", Team: "jobs"})
	if want := "the limit of jobs/* (which team jobs owns)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
