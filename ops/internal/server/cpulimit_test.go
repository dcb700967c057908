package server

import (
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/procfs"
)

func TestCgroupQuota(t *testing.T) {
	type files map[string]string
	for name, tc := range map[string]struct {
		fsType, root string // of the mount; the process is in /a/b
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
		dir := t.TempDir()
		if err := os.MkdirAll(filepath.Join(dir, "a/b"), 0o755); err != nil {
			t.Fatal(err)
		}
		for file, text := range tc.files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		group := procfs.Cgroup{Path: "/a/b"}
		if tc.fsType == "cgroup" {
			group.HierarchyID, group.Controllers = 1, []string{"cpu", "cpuacct"}
		}
		mount := &procfs.MountInfo{FSType: tc.fsType, Root: tc.root, MountPoint: dir}
		if got := cgroupQuota([]procfs.Cgroup{group}, []*procfs.MountInfo{mount}); got != tc.want {
			t.Errorf("%s: got %v cores, want %v", name, got, tc.want)
		}
	}
}
