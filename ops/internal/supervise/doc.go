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
// job control need no help from this package. The job therefore has no process group of its own, and its processes are
// identified as the descendants of the guard. On Linux the guard is a child subreaper, so no process can leave the job.
// On macOS the process table is polled, which misses a process that is started and orphaned between two polls.
//
// A signal to the supervisor's process group must not stop or kill the guard, so the guard has to leave that group. But
// the command inherits its group from the guard, so the guard can leave only after it has started its child. The child
// therefore begins as a launcher, which waits until the guard has left the group and then executes the command.
//
// The guard, the witness and the launcher are new processes of the same executable as the supervisor. This package's
// init function recognizes them, and runs their code instead of main.
//
// # Who gets a signal
//
// A program such as a prefork server stops its children itself, and lets them finish their work first. A forwarded
// signal therefore goes to the command, as it would without a supervisor, and reaches the orphans only after the
// command has exited. An orphan here is a process of the job whose parent has exited. The TERM that stops the job goes
// to both the command and the orphans, and to each further orphan when its parent has exited.
//
// Other parents, such as a shell that waits for a foreground command, pass no signal on. Halfway to KILL, TERM
// therefore also goes to every other process that was running at the first TERM. Later processes are spared, because
// they may be the job's cleanup. If less than a second remains until KILL, both steps happen at once.
//
// A signal to the supervisor's process group is not forwarded to that group's members, because they have already
// received it; see witness. Some senders, like systemd by default, signal each process separately. Such a signal cannot
// be told from a signal to the supervisor alone, so the command then gets the signal more than once.
//
// # Stopping the job
//
// Signals are scheduled backwards from the lease's local deadline, so that the job has exited before the next
// holder starts:
//
//	deadline - grace     TERM to the command and the orphans, unless a renewal moved the deadline
//	deadline - grace/2   TERM to their descendants
//	deadline - 50 ms     KILL to the whole job (earlier on a host with many processes)
//
// If the lease is lost before its deadline, TERM is sent at once, and KILL follows after the grace period or at the
// deadline, whichever comes first. If the deadline has already passed, for example after a host suspend, KILL is sent
// at once.
//
// # Pausing the job
//
// With Options.MaxSuspend, the guard pauses the job instead of sending the first TERM, and continues the job when the
// supervisor sends a later deadline. A paused job never gets a grace period: a loss, an interrupt, MaxHold or the death
// of the supervisor kills the job.
//
// The guard pauses threads by attaching to them with ptrace(2). A STOP signal would not suffice, because any CONT
// undoes it. A shell's fg sends CONT, and so does the kernel when the supervisor's death orphans the process group. A
// tracee stays stopped, its parent sees no change, and the kernel kills it if the guard dies. If a process cannot be
// traced, for example because it is setuid, the job is terminated as it would be without MaxSuspend.
//
// If the job itself runs `mortise lock run`, the inner job runs only while both leases allow it. The outer guard does
// not pause the inner guard. A thread can have only one tracer, so if both guards pause the inner job, the second guard
// sends STOP instead of attaching.
//
// # Processes that outlive the command
//
// The remaining processes are unfinished work, so Run waits for them. With Options.AllowDaemons, Run instead returns if
// the command has exited on its own. If the command was killed or the job was interrupted, Run sends TERM after each
// grace period to the orphans that have not yet received a TERM. The remaining processes are killed only when the lease
// or MaxHold ends.
package supervise
