package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const (
	cgroupRoot = "/sys/fs/cgroup"
	cpuPeriod  = 100_000 // in microseconds; the kernel's default
)

// A cpuController is the CPU controller of a cgroup hierarchy.
type cpuController struct {
	dir string
	v2  bool
}

// findCPUController returns the controller below root, if this process may create cgroups there.
func findCPUController(root string) (cpuController, error) {
	c := cpuController{dir: filepath.Join(root, "cpu")}
	file := filepath.Join(c.dir, "cpu.cfs_quota_us")
	control := filepath.Join(root, "cgroup.subtree_control")
	if enabled, _ := os.ReadFile(control); slices.Contains(strings.Fields(string(enabled)), "cpu") {
		c, file = cpuController{dir: root, v2: true}, control
	}
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		return c, fmt.Errorf("the cgroup CPU controller is unavailable: this row needs root, and either cpu in %s "+
			"(cgroup v2) or a writable %s/cpu (cgroup v1): %w", control, root, err)
	}
	return c, f.Close()
}

// limit moves a server to a cgroup of its own, which cluster.stop removes. The cgroup has a high weight, so that other
// processes do not keep the server from using its quota.
func (c cpuController) limit(s *server, cores float64) error {
	pid, quota := strconv.Itoa(s.cmd.Process.Pid), strconv.Itoa(int(cores*cpuPeriod))
	dir, err := os.MkdirTemp(c.dir, "mortise-bench-")
	if err != nil {
		return err
	}
	s.cgroup = dir
	settings := [][2]string{{"cpu.cfs_quota_us", quota}, {"cpu.shares", "102400"}}
	if c.v2 {
		settings = [][2]string{{"cpu.max", quota}, {"cpu.weight", "10000"}}
	}
	for _, setting := range append(settings, [2]string{"cgroup.procs", pid}) {
		if err := os.WriteFile(filepath.Join(dir, setting[0]), []byte(setting[1]), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// limitCPU limits each server that has no limit yet to the given fraction of a core.
func (c *cluster) limitCPU(cores float64) error {
	controller, err := findCPUController(cgroupRoot)
	for _, s := range c.servers {
		if err == nil && s.cgroup == "" {
			err = controller.limit(s, cores)
		}
	}
	return err
}
