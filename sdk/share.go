package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
)

// MaxPartitions is the limit of Group.Partitions.
const MaxPartitions = 10_000

// ErrRebalanced is the cause of the context of Group.Work when its partition is to move to another worker.
var ErrRebalanced = errors.New("mortise: the partition is moving to another worker")

var errWorkExited = errors.New("mortise: Group.Work has exited its goroutine")

// Group describes this worker's part in a group that shares partitions. See [Client.Share].
type Group struct {
	// Name identifies the group. Partition i is the exclusive lock Name/i, and the workers hold Name/members.
	Name string
	// Partitions is the number of partitions, from 1 to [MaxPartitions]. All workers must agree on it.
	Partitions int
	// Work runs on its own goroutine for each partition that this worker owns. It must return when ctx ends, as
	// Candidate.Lead must. The partition moves only after Work has returned or the grant is lost.
	Work func(ctx context.Context, partition int, g *Grant) error
	// Options apply to the acquire of each partition. The tier must be [Strict].
	Options []AcquireOption
}

// Share joins a group of workers, in any SDK, and runs group.Work for this worker's share of the partitions. The shares
// differ by at most one, and a join or an exit moves only the share of that worker. At most 1,000 workers get a share.
// Share needs the verbs acquire and read for the group's names.
//
// It returns the cause of ctx when ctx ends, the result of a Work that returns before its context has ended, and
// [ErrInvalid] if the group runs with another number of partitions. Other errors are as for [Client.Campaign]. It
// returns, or joins again after a lost membership, only when every Work has returned.
func (c *Client) Share(ctx context.Context, group Group) error {
	group.Options = append(slices.Clip(group.Options), requireStrict("Share"))
	set, badOption := settingsOf(group.Options)
	_, badName := fullName(c.ns, group.Name)
	if err := cmp.Or(badName, badOption, errors.Join(set.errs...)); err != nil {
		return err
	}
	if group.Work == nil || group.Partitions < 1 || group.Partitions > MaxPartitions {
		return fmt.Errorf("%w: Group.Work must not be nil, and Group.Partitions must be 1 to %d (got %d)",
			ErrInvalid, MaxPartitions, group.Partitions)
	}
	// A lock-delay or a maximum hold of the membership would stop the whole group.
	suspension := acquireOption(func(s *acquireSettings) { s.maxSuspend = set.maxSuspend })
	for {
		membership, err := c.Acquire(ctx, group.Name+"/members", Permits{Take: 1, Of: group.Partitions}, suspension)
		again := revoked(err)
		if err == nil {
			membership.inScope.Store(true) // a close must not release it before the tasks have returned
			m := &member{c: c, group: group, grant: membership, tasks: map[int]context.CancelCauseFunc{}}
			again, err = m.run(ctx)
		} else if Reason(err) == reason.LimitMismatch {
			err = fmt.Errorf("%w: %w", group.mismatch(), err)
		}
		if !again {
			return err
		}
		c.log.Info("joining the group again", "name", group.Name, "reason", err)
	}
}

func (g Group) mismatch() error {
	return fmt.Errorf("%w: this worker has %d partitions, but the group %q runs with another number; "+
		"stop all its workers before you change the number", ErrInvalid, g.Partitions, g.Name)
}

// member is a worker during one hold of the group's semaphore. docs/internals/sets.md defines the algorithm, which all
// SDKs share. Only the goroutine of run uses its fields.
type member struct {
	c     *Client
	group Group
	grant *Grant
	tasks map[int]context.CancelCauseFunc // by partition, until the lock has been released
	kept  []int                           // the partitions whose tasks are not stopping, oldest first
	free  []int                           // the partitions that the last search has found and that are yet to be tried
	quota int

	// The pause before the next search is at least minPause, and doubles after each search that finds nothing.
	pause, minPause time.Duration
	due             <-chan time.Time // nil unless a pause is running
}

// maxSearchPause bounds how long a free partition can go unnoticed.
const maxSearchPause = time.Second

// taskEnd is the result of a task. Unless again is set, it ends the call of Share.
type taskEnd struct {
	partition     int
	worked, again bool
	err           error
}

// run keeps the member's share until the call or the membership ends. It reports whether to join again.
func (m *member) run(caller context.Context) (again bool, result error) {
	ctx, cancel := context.WithCancelCause(caller)
	ended, views, searched := make(chan taskEnd), make(chan view), make(chan search, 1)
	defer func() {
		cancel(result)
		// The membership ends last, so that workers with another number of partitions cannot start beside a task. A
		// stuck task must not keep the other partitions without an owner, however.
		defer time.AfterFunc(DefaultStepDownGrace, m.grant.discard).Stop()
		for range len(m.tasks) {
			<-ended
		}
		_ = m.grant.Release(caller) // an unacknowledged release continues in the background
	}()
	go m.watch(ctx, views)
	for searching := false; ; {
		var err error
		select {
		case <-ctx.Done():
		case <-m.grant.endState().ctx.inner.Done():
			return true, m.grant.cause()
		case v := <-views:
			err = m.observe(v)
		case end := <-ended:
			m.forget(end)
			if !end.again && ctx.Err() == nil {
				return false, end.err
			}
		case <-m.due:
			searching, m.due = true, nil
			go func() { searched <- m.search(ctx) }()
		case s := <-searched:
			searching, err = false, m.found(s)
		}
		if err := cmp.Or(context.Cause(ctx), err); err != nil {
			return false, err
		}
		m.balance(ctx, ended)
		if len(m.kept) < m.quota && m.due == nil && !searching {
			m.due = time.After(m.pause/2 + rand.N(m.pause/2))
		}
	}
}

// view is an element of the watch of the members.
type view struct {
	LockInfo
	err error
}

func (m *member) watch(ctx context.Context, views chan<- view) {
	for info, err := range m.c.Watch(ctx, m.group.Name+"/members") {
		select {
		case views <- view{info, err}:
		case <-ctx.Done():
		}
	}
}

func (m *member) observe(v view) error {
	quota := quotaOf(m.group.Partitions, v.Holders, m.grant.Token())
	if quota > 0 && v.Limit != m.group.Partitions { // an admin has changed the semaphore's limit
		return m.group.mismatch()
	}
	// Workers that start together all search, so the pause grows with their number.
	m.minPause = time.Duration(min(max(2*len(v.Holders), 50), 400)) * time.Millisecond
	if quota > m.quota {
		m.pause, m.due, m.free = m.minPause, nil, nil
	}
	m.quota = quota
	return v.err
}

func (m *member) forget(end taskEnd) {
	m.tasks[end.partition](nil)
	delete(m.tasks, end.partition)
	m.kept = slices.DeleteFunc(m.kept, func(p int) bool { return p == end.partition })
	if end.worked {
		m.pause, m.due, m.free = m.minPause, nil, nil
	} else if errors.Is(end.err, ErrQuota) { // the quota would reject the other free partitions too
		m.pause, m.due, m.free = maxSearchPause, nil, nil
	}
}

func (m *member) found(s search) error {
	m.free = shuffled(m.group.Partitions, func(p int) bool { return m.tasks[p] == nil && !s.inUse[m.name(p)] })
	m.pause = min(2*m.pause, maxSearchPause)
	if len(m.free) > 0 {
		m.pause = m.minPause
	}
	if transient(s.err) {
		return nil
	}
	return s.err
}

// balance stops the newest tasks above the quota, and starts tasks below it.
func (m *member) balance(ctx context.Context, ended chan<- taskEnd) {
	for ; len(m.kept) > m.quota; m.kept = m.kept[:len(m.kept)-1] {
		m.tasks[m.kept[len(m.kept)-1]](ErrRebalanced)
	}
	for ; len(m.kept) < m.quota && len(m.free) > 0; m.free = m.free[1:] {
		p := m.free[0]
		task, stop := context.WithCancelCause(ctx)
		m.tasks[p], m.kept = stop, append(m.kept, p)
		go func() {
			end := taskEnd{partition: p, err: errWorkExited}
			defer func() { ended <- end }()
			end = m.own(task, p)
		}()
	}
}

// quotaOf returns the number of partitions for the member with the given token. Older members get the remainder, so no
// quota rises in a join and no quota falls in an exit.
func quotaOf(partitions int, members []Holder, own Token) int {
	slices.SortFunc(members, func(a, b Holder) int { return cmp.Compare(a.Token, b.Token) })
	rank := slices.IndexFunc(members, func(h Holder) bool { return h.Token == own })
	if rank < 0 {
		return 0
	}
	return (partitions - rank + len(members) - 1) / len(members)
}

// name returns the name of a partition's lock, with the namespace.
func (m *member) name(partition int) string {
	return namespacePrefix(m.c.ns) + m.group.Name + "/" + strconv.Itoa(partition)
}

// search is the result of a listing of the group's locks. It may be incomplete.
type search struct {
	inUse map[string]bool
	err   error
}

func (m *member) search(ctx context.Context) search {
	s := search{inUse: map[string]bool{}}
	for info, err := range m.c.List(ctx, m.group.Name+"/") {
		s.inUse[info.Name], s.err = true, err
	}
	return s
}

// own tries to lock a partition, and works on it for one term.
func (m *member) own(ctx context.Context, partition int) taskEnd {
	worked := false
	cand := Candidate{Name: m.name(partition), Lead: func(ctx context.Context, t *Term) error {
		worked = true
		return m.group.Work(ctx, partition, t.Grant())
	}}
	again, err := m.c.In("").runTerm(ctx, m.c.In("").TryLock, &cand, m.group.Options)
	if worked && again && err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, ErrRebalanced) {
		m.c.log.Info("the work on a partition has ended", "name", cand.Name, "reason", err)
	}
	if errors.Is(err, ErrQuota) && !worked {
		m.c.log.Warn("a partition has no worker", "name", cand.Name, "reason", err)
	}
	return taskEnd{partition, worked, again || !worked && (transient(err) || ctx.Err() != nil), err}
}

// transient reports whether a later try can succeed after err.
func transient(err error) bool {
	return errors.Is(err, ErrHeld) || errors.Is(err, ErrUnavailable) || errors.Is(err, ErrQuota) ||
		errors.Is(err, ErrNotHeld)
}
