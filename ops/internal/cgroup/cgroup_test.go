package cgroup

import (
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/procfs"
)

type files map[string]string

// processIn returns a process in the cgroup /a/b, whose hierarchy is mounted from root and has the given files.
func processIn(t *testing.T, fsType, root string, content files) Process {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "a/b"), 0o755); err != nil {
		t.Fatal(err)
	}
	for file, text := range content {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	group := procfs.Cgroup{Path: "/a/b"}
	if fsType == "cgroup" {
		group.HierarchyID, group.Controllers = 1, []string{"cpu", "cpuacct", "memory"}
	}
	return Process{
		groups: func() ([]procfs.Cgroup, error) { return []procfs.Cgroup{group}, nil },
		mounts: []*procfs.MountInfo{{FSType: fsType, Root: root, MountPoint: dir}},
	}
}

func TestCores(t *testing.T) {
	for name, tc := range map[string]struct {
		fsType, root string
		files        files
		want         float64
	}{
		"v2":           {"cgroup2", "/", files{"a/b/cpu.max": "15000 100000"}, 0.15},
		"v2 unlimited": {"cgroup2", "/", files{"a/b/cpu.max": "max 100000"}, math.Inf(1)},
		"ancestor":     {"cgroup2", "/", files{"a/b/cpu.max": "4000 1000", "a/cpu.max": "2500 1000"}, 2.5},
		"other cgroup": {"cgroup2", "/c", files{"cpu.max": "1000 1000"}, math.Inf(1)},
		"v1":           {"cgroup", "/", files{"a/b/cpu.cfs_quota_us": "1500", "a/b/cpu.cfs_period_us": "1000"}, 1.5},
		"v1 container": {"cgroup", "/a/b", files{"cpu.cfs_quota_us": "1000", "cpu.cfs_period_us": "2000"}, 0.5},
		"v1 unlimited": {"cgroup", "/", files{"cpu.cfs_quota_us": "-1", "cpu.cfs_period_us": "1000"}, math.Inf(1)},
	} {
		if got := processIn(t, tc.fsType, tc.root, tc.files).Cores(); got != tc.want {
			t.Errorf("%s: got %v cores, want %v", name, got, tc.want)
		}
	}
}

func TestMemoryBytes(t *testing.T) {
	for name, tc := range map[string]struct {
		fsType, root string
		files        files
		want         uint64
	}{
		"MemoryMax":    {"cgroup2", "/", files{"a/b/memory.max": "900", "a/b/memory.high": "max"}, 900},
		"MemoryHigh":   {"cgroup2", "/", files{"a/b/memory.max": "max", "a/b/memory.high": "500"}, 500},
		"both":         {"cgroup2", "/", files{"a/b/memory.max": "900", "a/b/memory.high": "500"}, 500},
		"parent slice": {"cgroup2", "/", files{"a/b/memory.max": "900", "a/memory.high": "300"}, 300},
		"unlimited":    {"cgroup2", "/", files{"a/b/memory.max": "max", "a/b/memory.high": "max"}, math.MaxUint64},
		"v1":           {"cgroup", "/", files{"a/b/memory.limit_in_bytes": "700"}, 700},
		"v1 hidden parent": {"cgroup", "/a/b", files{
			"memory.limit_in_bytes": "700", "memory.stat": "rss 1\nhierarchical_memory_limit 600\ntotal_rss 1",
		}, 600},
	} {
		if got := processIn(t, tc.fsType, tc.root, tc.files).MemoryBytes(); got != tc.want {
			t.Errorf("%s: got %d bytes, want %d", name, got, tc.want)
		}
	}
}
