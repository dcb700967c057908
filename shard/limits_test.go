package shard

import (
	"strings"
	"testing"
	"time"
)

func TestValidateLimits(t *testing.T) {
	if err := (Limits{}).Validate(); err != nil {
		t.Errorf("the defaults are invalid: %v", err)
	}
	for want, l := range map[string]Limits{
		"Retention.Idle and":   {Retention: Retention{Redirects: time.Millisecond}},
		"Retention.Results":    {Retention: Retention{Idle: time.Minute}},
		"Retention.Tombstones": {Retention: Retention{Tombstones: 10 * time.Minute}},
		"ChunkBytes":           {ChunkBytes: MaxImport},
		"StagedBytes":          {StagedBytes: 32 << 20},
	} {
		if err := l.Validate(); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}

func TestRetentionBoundsTTL(t *testing.T) {
	r := newRig(t)
	r.m.limits.Retention.Redirects = time.Minute
	for ttl, want := range map[time.Duration]Status{time.Minute: StatusOK, time.Minute + 1: StatusInvalid} {
		c := bySession(KindCancel, numbered(1), "x")
		c.TTL = int64(ttl)
		if got := r.apply(c)[0].Status; got != want {
			t.Errorf("TTL %v: got status %v, want %v", ttl, got, want)
		}
	}
}
