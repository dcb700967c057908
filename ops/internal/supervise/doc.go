// Package supervise runs a command for no longer than a lease lasts. It implements `mortise lock run`.
//
// # Processes
//
//	supervisor       calls Run, follows the lease, forwards signals
//	├── witness      distinguishes signals sent to the process group from signals sent to the supervisor
//	└── guard        in its own session; adopts orphans; stops the job if the supervisor is killed or stopped
//	    └── command  with its descendants: the job
//
// The command stays in the supervisor's process group, as it does under flock(1), so terminal access, pipelines and
// job control need no help from this package. The job is identified by ancestry instead. On Linux the guard is a
// child subreaper, so no process can leave the job. On macOS the process table is polled, which misses a process
// that is started and orphaned between two polls.
//
// A signal to that group must not stop or kill the guard, but the guard can leave the group only after its child has
// inherited it. The child therefore begins as a launcher, which executes the command once the guard has left.
//
// The guard, the witness and the launcher are the running program executed again; this package's init function takes
// them over.
//
// # Who gets a signal
//
// A program such as a prefork server stops its children itself, and lets them finish their work first. Except for KILL
// and CONT, this package therefore signals no process whose parent is a running member of the job. A forwarded signal
// goes to the command, as it would without a supervisor, and to the orphans only after the command has exited. The
// TERM that stops the job goes to both, and to each further orphan when its parent has exited.
//
// A signal to the supervisor's process group is not forwarded to that group's members; see witness. A sender that
// signals each process separately, like systemd by default, cannot be recognized, so the command gets its signal twice.
//
// # Stopping the job
//
// Signals are scheduled backwards from the lease's local deadline, so that the job has exited before the next
// holder starts:
//
//	deadline - grace   TERM to the command and the orphans, unless a renewal moved the deadline
//	deadline - 50 ms   KILL to the whole job (earlier on a host with many processes)
//
// A lease lost early means TERM at once and KILL after the grace period or at the deadline, whichever comes first.
// A deadline that has already passed, for example after a suspend, means KILL at once.
//
// # Pausing the job
//
// With Options.MaxSuspend, the guard pauses the job instead of the first TERM, and continues it when the supervisor
// sends a later deadline. A paused job never gets a grace period: a loss, an interrupt, MaxHold or the death of the
// supervisor kills it.
//
// The guard pauses threads by attaching to them with ptrace(2). STOP would not do, because any CONT undoes it: that of
// a shell's fg, or the one that the kernel sends to a process group when the supervisor's death orphans it. A tracee
// stays stopped, its parent sees no change, and the kernel kills it if the guard dies. If a process cannot be traced,
// for example because it is setuid, the job is stopped as without MaxSuspend.
//
// A nested job runs only while both leases allow it. Its guard is not paused, and whichever guard comes second sends
// STOP, because a thread has only one tracer.
//
// # Processes that outlive the command
//
// If the command exits on its own, remaining processes are assumed to be daemons: Run warns and returns. If it was
// interrupted, they are unfinished work: Run waits for them, and after each grace period sends TERM to the orphans
// that have not yet received it. They are killed only when the lease or MaxHold ends.
package supervise
