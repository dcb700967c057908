package cpuquota

import (
	"testing"
	"testing/fstest"
)

func TestRead(t *testing.T) {
	const stat = "nr_periods 90\nnr_throttled 7\nthrottled_usec 1000\n"
	type files map[string]string
	for name, c := range map[string]struct {
		groups string
		files  files
		want   state
	}{
		"version 2": {"0::/a/b\n", files{"a/b/cpu.max": "50000 100000\n", "a/b/cpu.stat": stat}, state{500, 7}},
		"lower ancestor": {"0::/a/b\n",
			files{"a/b/cpu.max": "300000 100000\n", "a/cpu.max": "2200 20000\n", "a/cpu.stat": stat}, state{110, 7}},
		"own namespace": {"0::/\n", files{"cpu.max": "200000 100000\n"}, state{2000, 0}},
		"version 1": {"3:cpuset:/b\n2:cpu,cpuacct:/a\n0::/\n",
			files{"cpu/a/cpu.cfs_quota_us": "500\n", "cpu/a/cpu.cfs_period_us": "1000\n", "cpu/a/cpu.stat": stat},
			state{500, 7}},
		"mounted subtree": {"2:cpuacct,cpu:/docker/a\n",
			files{"cpu/cpu.cfs_quota_us": "500\n", "cpu/cpu.cfs_period_us": "1000\n"}, state{500, 0}},
		"unlimited": {"2:cpu:/\n0::/\n",
			files{"cpu.max": "max 100000\n", "cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "1000\n"},
			state{}},
		"other group": {"0::/a\n", files{"b/cpu.max": "50000 100000\n"}, state{}},
		"no cgroups":  {},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for file, text := range c.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := read(root); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
