// Package checker verifies the safety and liveness of a recorded run (package history). The simulator and the
// chaos test use it.
//
// A belief is an interval in which a client acts as the holder of a lock. A hold is the server's side of the
// same grant, which the checker can only infer. A describe is a Describe call, which returns the holders of a lock.
// The checker models only the semantics of locks, and knows nothing of the implementation.
//
// README.md maps each promise to its checks. The directory testdata has valid and invalid histories for each check, and
// TestMutations measures the detection rate on randomly corrupted histories.
//
// # Algorithms
//
//   - "belief" is a sweep over the beliefs of a lock. Intervals that only touch do not overlap.
//   - "held" gives each hold a lower and an upper bound for its grant and for its end. If a lower bound passes its
//     upper bound, those two events prove the violation without a search.
//   - "order" searches for a linearization of a lock's grants, hold ends and describes, in windows of bounded size.
//
// # Avoiding false positives
//
//   - An acquire with no response or an ambiguous response may be granted at any later time. Its hold appears only in
//     describes, and may belong to any acquire of that session.
//   - A hold must last as long as its belief, and may end at any time outside the belief. If the hold resumes, it must
//     last through its suspension too.
//   - ForceRelease and Revoke may take effect at any time until they return, and at any later time if their outcome is
//     unknown. An observer that sees the shards, such as the simulator, sets Options.ForcesMarked instead. Either way,
//     the former holder may overlap with the next holder for at most one TTL.
//   - A counted hold is compared with the highest limit that may have been in force at its grant. A setting may be in
//     force from the invocation of its SetLimit until a later SetLimit of its pattern is confirmed, and forever if its
//     outcome is unknown. Where no setting may have matched, the highest limit that an acquire has passed counts too.
//   - A successful release ends its hold, unless the session was closing: the SDK then completes releases locally.
//   - "fifo" considers a wait only if it was acknowledged before the other acquire was invoked, and if Seq shows that
//     it was not requeued.
//   - After a RolledBack event, the earlier reservations of that lock may end early or be claimed after their end. If
//     the event has a token, a client whose lease still runs may renew that hold until a later grant or describe shows
//     its end.
//   - FreeWithin and ServeWithin count from Healed. No time limit applies while a fault is active. "death" also adds up
//     the fault-free periods since the session ended, and allows three TTLs in total.
//
// # Limits
//
//   - The checker does not judge whether a rejection was justified, because lock-delays are not recorded. Nor does it
//     judge the waiting time for a lock that is in use.
//   - It finds leaked holds only through describes. A workload should describe locks regularly, and all of them some
//     time after the last fault.
//   - It does not know the override that SetLimit is below cluster version 3. A workload may lower a limit with it and
//     restore that limit, but not raise it above that of the acquires.
//   - It applies a pattern of limits to every counted lock, including the semaphores of groups.
//   - It does not know TakeOver, whose reservation has no reserving grant.
//   - It has no upper bound on the length of a reservation, which failovers add to, and knows no identities.
//   - Registrations and log entries are invisible to it.
package checker
