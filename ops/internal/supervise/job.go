package supervise

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"
)

// minStagedGrace is the shortest grace period that leaves enough time for a second scan for TERM.
const minStagedGrace = time.Second

// processID identifies a process even after its PID has been reused.
type processID struct {
	pid   int
	start int64 // start time, in a unit that depends on the operating system
}

// process is an entry of the process table.
type process struct {
	processID
	parent, group int
	exited        bool // a zombie: exited but not yet reaped
}

// job finds and signals the command and its descendants.
type job struct {
	// root is the PID of the process whose descendants form the job; it is not a member.
	root    int
	command int
	// known holds the members at the last scan. They remain members if they are orphaned.
	known map[processID]bool
	// foreign holds the processes that predate the job. They and their descendants are never members.
	foreign map[processID]bool
	// terminated holds the members that have received TERM.
	terminated map[processID]bool
	// spared holds the members at the latest terminate. They get TERM from sparedUntil, even if their parent runs.
	spared      map[processID]bool
	sparedUntil time.Time
	// stops holds the status of each thread that has stopped after pause. Only the guard uses it.
	stops map[int]syscall.WaitStatus
	// sentStop holds the members to which pause has sent STOP.
	sentStop map[processID]bool
}

// newJob returns a job without members.
func newJob() job {
	return job{
		foreign: map[processID]bool{}, terminated: map[processID]bool{},
		stops: map[int]syscall.WaitStatus{}, sentStop: map[processID]bool{},
	}
}

// members returns the job's running processes in table. Parents precede their children, so that a shell receives a
// signal before it can react to the death of its child.
func (j *job) members(table []process) []process {
	children := map[int][]process{}
	for _, p := range table {
		children[p.parent] = append(children[p.parent], p)
	}
	var running []process
	found := map[processID]bool{}
	var visit func(process)
	visit = func(p process) {
		if found[p.processID] || j.foreign[p.processID] {
			return
		}
		found[p.processID] = true
		if !p.exited {
			running = append(running, p)
		}
		for _, child := range children[p.pid] {
			visit(child)
		}
	}
	for _, p := range children[j.root] {
		visit(p)
	}
	for _, p := range table {
		if j.known[p.processID] {
			visit(p)
		}
	}
	j.known = found
	maps.DeleteFunc(j.terminated, func(id processID, _ bool) bool { return !found[id] })
	return running
}

func (j *job) running() bool { return len(j.members(processTable())) > 0 }

// orphans returns the PIDs of the members whose parents have exited. The command must have exited.
func (j *job) orphans() (pids []int) {
	for _, p := range topmost(j.members(processTable())) {
		pids = append(pids, p.pid)
	}
	return pids
}

// track records the current members on systems where an orphan leaves the root's subtree.
func (j *job) track() {
	if !hasSubreaper {
		j.members(processTable())
	}
}

// topmost returns the members that have no parent among the members: the command, and the orphans.
func topmost(members []process) []process {
	isMember := map[int]bool{}
	for _, p := range members {
		isMember[p.pid] = true
	}
	return slices.DeleteFunc(slices.Clone(members), func(p process) bool { return isMember[p.parent] })
}

// forward sends a signal to the command or, if the command has exited, to the orphans. sentToGroup means that the
// signal was sent to the caller's process group. That group's members are then skipped. If the command has created its
// own group, all members of that group receive the signal, as they would if a shell had started the command.
func (j *job) forward(s syscall.Signal, sentToGroup bool) {
	members := j.members(processTable())
	targets := topmost(members)
	if i := slices.IndexFunc(targets, func(p process) bool { return p.pid == j.command }); i >= 0 {
		targets = targets[i : i+1]
	}
	group := syscall.Getpgrp()
	for _, p := range members {
		received := sentToGroup && p.group == group
		isTarget := slices.Contains(targets, p) || sentToGroup && p.group == j.command
		if isTarget && !received {
			_ = syscall.Kill(p.pid, s) // it may have exited since the scan
		}
		if s == syscall.SIGTERM && (isTarget || received) {
			j.terminated[p.processID] = true
		}
	}
}

// terminate sends TERM to the command and the orphans, even if they have received it before. grace is the time until
// KILL. The other members are left to their parents for half of that time.
func (j *job) terminate(grace time.Duration) {
	members := j.members(processTable())
	clear(j.terminated)
	j.spared, j.sparedUntil = j.known, time.Now()
	if grace >= minStagedGrace {
		j.sparedUntil = j.sparedUntil.Add(grace / 2)
	}
	j.terminateDue(members)
}

// terminateRemaining sends TERM to the members for which it has become due. It must be called repeatedly, because a
// process that exits can leave new orphans.
func (j *job) terminateRemaining() { j.terminateDue(j.members(processTable())) }

// terminateDue sends TERM to the command, the orphans and the members that are no longer spared, except those that have
// received it.
func (j *job) terminateDue(members []process) {
	top, overdue, sent := topmost(members), !time.Now().Before(j.sparedUntil), false
	for _, p := range members {
		if !j.terminated[p.processID] && (overdue && j.spared[p.processID] || slices.Contains(top, p)) {
			_ = syscall.Kill(p.pid, syscall.SIGTERM)
			j.terminated[p.processID], sent = true, true
		}
	}
	if sent { // a stopped process could neither handle TERM nor be stopped by its parent
		for _, p := range members {
			_ = syscall.Kill(p.pid, syscall.SIGCONT)
		}
	}
}

// pause stops every member, and repeats like kill. A fork that is in progress can still complete, so pause must be
// called again when a thread reports its stop.
func (j *job) pause() error {
	for again := true; again; {
		again = false
		for _, p := range j.members(processTable()) {
			attached, traced, err := pauseProcess(p.pid)
			if err != nil {
				return fmt.Errorf("process %d: %w", p.pid, err)
			}
			if traced { // if the other tracer detaches, STOP keeps it paused until the next call attaches
				_ = syscall.Kill(p.pid, syscall.SIGSTOP)
				j.sentStop[p.processID] = true
			}
			again = again || attached
		}
	}
	return nil
}

// resume continues the threads that have reported their stop. It must be called again when another one does.
func (j *job) resume() {
	if len(j.sentStop) > 0 { // before detaching, so that no parent sees its child stopped
		for _, p := range j.members(processTable()) {
			if j.sentStop[p.processID] {
				_ = syscall.Kill(p.pid, syscall.SIGCONT)
			}
		}
		clear(j.sentStop)
	}
	for tid, stop := range j.stops {
		resumeThread(tid, stop)
	}
	clear(j.stops)
}

// kill sends KILL to every member. Members can fork during a scan, so it repeats until a scan finds no new ones.
func (j *job) kill() {
	killed := map[processID]bool{}
	for again := true; again; {
		again = false
		for _, p := range j.members(processTable()) {
			if !killed[p.processID] && syscall.Kill(p.pid, syscall.SIGKILL) == nil {
				killed[p.processID], again = true, true
			}
		}
	}
}
