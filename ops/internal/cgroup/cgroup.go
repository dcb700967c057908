// Package cgroup reads the limits that Linux control groups, of version 1 or 2, impose on the process.
package cgroup

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Process reads the current limits of a process. The zero value has no limits.
type Process struct {
	groups func() ([]procfs.Cgroup, error)
	mounts []*procfs.MountInfo
}

// Self returns the running process. After an error, and on other systems than Linux, the result has no limits.
func Self() (Process, error) {
	if runtime.GOOS != "linux" {
		return Process{}, nil
	}
	self, err := procfs.Self()
	if err != nil {
		return Process{}, err
	}
	mounts, err := self.MountInfo()
	return Process{self.Cgroups, mounts}, err
}

// Cores returns the lowest CPU quota in cores, or infinity.
func (p Process) Cores() float64 {
	cores := math.Inf(1)
	for _, dir := range p.directories("cpu") {
		text := read(dir, "cpu.max")
		if text == "" { // version 1
			text = read(dir, "cpu.cfs_quota_us") + " " + read(dir, "cpu.cfs_period_us")
		}
		var quota, period float64
		if _, err := fmt.Sscan(text, &quota, &period); err == nil && quota > 0 { // no quota is "max" or -1
			cores = min(cores, quota/period)
		}
	}
	return cores
}

// MemoryBytes returns the lowest memory limit, or math.MaxUint64. memory.high counts as a limit, because the kernel
// stalls a process that exceeds it.
func (p Process) MemoryBytes() uint64 {
	lowest := uint64(math.MaxUint64)
	for _, dir := range p.directories("memory") {
		// In version 1, this statistic includes the ancestors that a container cannot see.
		_, inherited, _ := strings.Cut(read(dir, "memory.stat"), "hierarchical_memory_limit")
		for _, text := range []string{
			read(dir, "memory.max"), read(dir, "memory.high"), read(dir, "memory.limit_in_bytes"), inherited,
		} {
			var limit uint64
			if _, err := fmt.Sscan(text, &limit); err == nil && limit > 0 { // no limit is "max"
				lowest = min(lowest, limit)
			}
		}
	}
	return lowest
}

// directories returns the directories of the process's cgroups for a controller, and of their visible ancestors.
func (p Process) directories(controller string) (dirs []string) {
	if len(p.mounts) == 0 {
		return nil
	}
	groups, _ := p.groups() // a kernel without cgroups has no limits
	for _, g := range groups {
		for _, m := range p.mounts {
			v1 := m.FSType == "cgroup" && slices.Contains(g.Controllers, controller)
			v2 := m.FSType == "cgroup2" && g.HierarchyID == 0
			dir, err := filepath.Rel(m.Root, g.Path) // a container mounts only its part of the hierarchy
			if !v1 && !v2 || err != nil || !filepath.IsLocal(dir) {
				continue
			}
			for ; dir != "."; dir = filepath.Dir(dir) {
				dirs = append(dirs, filepath.Join(m.MountPoint, dir))
			}
			dirs = append(dirs, m.MountPoint)
		}
	}
	return dirs
}

func read(dir, file string) string {
	text, _ := os.ReadFile(filepath.Join(dir, file)) // a file exists only with its controller and version
	return string(text)
}
