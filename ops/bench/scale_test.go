package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestFindCPUController(t *testing.T) {
	for _, c := range []struct {
		file, text string
		found, v2  bool
	}{
		{"cpu/cpu.cfs_quota_us", "-1\n", true, false},
		{"cgroup.subtree_control", "cpuset cpu memory\n", true, true},
		{"cgroup.subtree_control", "cpuset memory\n", false, false},
	} {
		root := t.TempDir()
		file := filepath.Join(root, c.file)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(c.text), 0o644); err != nil {
			t.Fatal(err)
		}
		got, err := findCPUController(root)
		if (err == nil) != c.found || got.v2 != c.v2 || err != nil && !strings.Contains(err.Error(), "unavailable") {
			t.Errorf("%+v: got %+v, %v", c, got, err)
		}
	}
}

func TestLinks(t *testing.T) {
	place := func(leader uint64, nodes ...uint64) placedShard {
		s := placedShard{&placementv1.Shard{}, leader}
		for _, n := range nodes {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Node: n})
		}
		return s
	}
	l := layout{[]uint64{1, 2, 3, 4, 5}, []placedShard{place(1, 1, 2, 3), place(2, 1, 2, 4), place(0, 3, 4, 5)}}
	// Raft uses 1-2, 1-3 and 2-4. The gateways add 1-4, 1-5, 2-3 and 2-5.
	if raft, active := l.links(); raft != 3 || active != 7 {
		t.Errorf("got %d Raft links and %d active links, want 3 and 7", raft, active)
	}
}

// The rows that read these metrics do not run in CI.
func TestCountersExist(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range counters {
		if !strings.Contains(string(page), "`"+strings.TrimSuffix(c.name, "_count")+"`") {
			t.Errorf("the servers do not export %s", c.name)
		}
	}
}
