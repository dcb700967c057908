package supervise

import (
	"fmt"
	"syscall"
)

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
	// stops holds the status of each thread that has stopped after pause. Only the guard uses it.
	stops map[int]syscall.WaitStatus
	// sentStop holds the members to which pause has sent STOP.
	sentStop map[processID]bool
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
	return running
}

func (j *job) running() bool { return len(j.members(processTable())) > 0 }

// track records the current members on systems where an orphan leaves the root's subtree.
func (j *job) track() {
	if !hasSubreaper {
		j.members(processTable())
	}
}

// forward delivers a signal to the job. TERM goes to every member. Other signals have program-specific
// meanings, so they skip the process groups that the command created for its children. sentToGroup means that
// the given process group has already received the signal, so its members are skipped.
func (j *job) forward(s syscall.Signal, group int, sentToGroup bool) {
	for _, p := range j.members(processTable()) {
		if p.group == group && sentToGroup {
			continue
		}
		if s == syscall.SIGTERM || p.group == group || p.group == j.command {
			_ = syscall.Kill(p.pid, s) // it may have exited since the scan
		}
	}
	if s == syscall.SIGTERM {
		j.terminated = j.known
	}
}

// terminate sends TERM to every member, and CONT so that stopped members can handle it.
func (j *job) terminate() {
	j.terminated = nil
	j.terminateRemaining()
}

// terminateRemaining sends TERM and CONT to the members that have not received TERM, such as one forked
// during a scan. It spares the descendants of a member that received TERM and is still running, because they
// may be performing its cleanup.
func (j *job) terminateRemaining() {
	terminated, spared := map[processID]bool{}, map[int]bool{}
	for _, p := range j.members(processTable()) {
		spared[p.pid] = j.terminated[p.processID] || spared[p.parent]
		terminated[p.processID] = j.terminated[p.processID] || !spared[p.pid]
		if !spared[p.pid] {
			_ = syscall.Kill(p.pid, syscall.SIGTERM)
			_ = syscall.Kill(p.pid, syscall.SIGCONT)
		}
	}
	j.terminated = terminated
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
