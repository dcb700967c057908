package worker

import (
	"time"

	"github.com/mortise-lock/mortise/placement/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// One account may have 1/registrationShare of a shard's registrations.
const registrationShare = 4

// exemptionPace is the rate at which a client that is over quota may repeat a command on one hold or wait. Retries
// after a failover stay far below it. Without a bound, one hold would let a client write to the log at any rate.
var exemptionPace = quota.Pace{Cost: time.Second / 2, Burst: 20}

// exemption identifies the commands that share an exemptionPace. It includes the sender, so that no other client can
// use up the holder's allowance.
type exemption struct {
	kind    shard.Kind
	name    string
	reg     shard.Registration
	owner   shard.Owner
	acquire shard.AcquireID // of an acquire or cancel
	token   shard.Token     // of a release
}

func (w *Worker) setQuotas(t *quota.Table) {
	if t == nil {
		return
	}
	w.quotas = t
	for _, r := range w.replicas {
		if r.m != nil && len(t.CountedPrefixes()) == 0 {
			r.m.TrackPrefixes(nil) // AddCounts starts the tracking when it is needed
		}
	}
}

// checkQuotas returns the rejection of a client command that exceeds a quota, or nil. overQuota is the gateway's
// verdict on the quotas of the client and the prefixes.
func (l *leader) checkQuotas(c *shard.Command, overQuota *lockv1.Failure) *lockv1.Failure {
	if c.Kind == shard.KindRegister {
		return l.checkRegistrationShare(c)
	}
	f := overQuota
	var detail *nameDetail
	if c.Kind == shard.KindAcquire {
		l.stats.recordAttempt(l.w.now, l.r.m, c.Name)
	}
	if c.Kind == shard.KindAcquire && f == nil {
		if detail = l.stats.details[c.Name]; detail != nil {
			reg, _ := l.r.m.Get(c.Registration)
			detail.recordAttempt(l.w.now, reg.Client)
		}
		f = l.checkNameQuota(c)
	}
	if f == nil || l.mayConcernHold(c) && (overQuota == nil || l.takeExemption(c)) {
		return nil
	}
	detail.recordRejection()
	return f
}

// takeExemption reports whether a command that is over quota is within exemptionPace. Commands on a migrating lock or
// at a new leader are not counted, because the gateway repeats them until the shard can serve them.
func (l *leader) takeExemption(c *shard.Command) bool {
	if !l.servesLocally(c.Name) {
		return true
	}
	key := exemption{kind: c.Kind, name: c.Name, reg: c.Registration, owner: c.Owner, token: c.Token}
	if c.Kind != shard.KindRelease { // a release is exempt whatever its ID
		key.acquire = c.Acquire
	}
	return l.w.exemptions.Take(time.Duration(l.w.now), key, exemptionPace) == 0
}

func (l *leader) servesLocally(name string) bool {
	place, _ := l.r.m.Locate(name)
	return l.ready && place == shard.LocationLocal
}

// mayConcernHold reports whether an acquire, cancel or release may refer to an existing hold or wait, here or in the
// destination of a migration. No quota rejects such a command, so a failover costs no waiter its queue position.
func (l *leader) mayConcernHold(c *shard.Command) bool {
	m := l.r.m
	if !l.servesLocally(c.Name) {
		return true
	}
	if c.Kind == shard.KindRelease {
		return m.CheckToken(c.Name, c.Token)
	}
	// A stream marks its resent acquires, so their rejection is reported as ambiguous. A unary caller does not.
	return m.HoldsOrWaits(c.Registration, c.Acquire, c.Name) || c.Acquire.Seq == 0 && l.proposer.hasPending(c)
}

// checkNameQuota charges an acquire to the quota of its lock. It also applies Limits.MinHolds, which the state machine
// cannot enforce because the count differs between replicas.
func (l *leader) checkNameQuota(c *shard.Command) *lockv1.Failure {
	if limit := l.w.cfg.Limits.MinHolds; c.MinHold > 0 && l.r.m.MinHolds() >= limit {
		return l.r.limitReached("min_holds", uint64(limit))
	}
	s := quota.Subject{Scope: quota.Name, Name: c.Name}
	limits := l.w.quotas.Limits(s)
	if limits.MaxTTL > 0 {
		if reg, _ := l.r.m.Get(c.Registration); time.Duration(reg.TTL) > limits.MaxTTL {
			return quota.Exceeded(s, limits, quota.MaxTTL, 0)
		}
	}
	if limits.Holds > 0 || limits.Waiters > 0 {
		switch u := l.r.m.NameUsage(c.Name); {
		case limits.Holds > 0 && u.Holds+u.Waits >= int(limits.Holds):
			return quota.Exceeded(s, limits, quota.Holds, 0)
		case limits.Waiters > 0 && c.Wait > 0 && u.Waits >= int(limits.Waiters):
			return quota.Exceeded(s, limits, quota.Waiters, 0)
		}
	}
	pace := limits.Pace()
	if c.Wait >= minQueueingWait {
		pace.Burst++ // try-lock loops cannot use this slot, so they cannot starve queueing acquires
	}
	if retryAfter := l.w.nameRates.Take(time.Duration(l.w.now), c.Name, pace); retryAfter > 0 {
		return quota.Exceeded(s, limits, quota.Rate, retryAfter)
	}
	return nil
}

// checkFastQuota charges an acquire of the fast tier to the quota of its lock.
func (w *Worker) checkFastQuota(name string, ttl time.Duration) *lockv1.Failure {
	s := quota.Subject{Scope: quota.Name, Name: name}
	limits := w.quotas.Limits(s)
	if limits.MaxTTL > 0 && ttl > limits.MaxTTL {
		return quota.Exceeded(s, limits, quota.MaxTTL, 0)
	}
	if retryAfter := w.fastNameRates.Take(time.Duration(w.now), name, limits.Pace()); retryAfter > 0 {
		return quota.Exceeded(s, limits, quota.Rate, retryAfter)
	}
	return nil
}

// checkRegistrationShare keeps one client from filling the shard's registrations. It ignores unapplied commands, which
// Limits.PendingCommands bounds.
func (l *leader) checkRegistrationShare(c *shard.Command) *lockv1.Failure {
	m := l.r.m
	limit := max(int(m.Limits().Registrations)/registrationShare, 1)
	if _, registered := m.Lookup(c.Session); registered || !l.ready ||
		m.AccountUsage(shard.AccountOf(c.Session, c.Client)).Registrations < limit {
		return nil
	}
	f := fail(codes.ResourceExhausted, reason.LimitReached,
		"this client has reached the limit registrations_per_client of %d in shard %d; reuse sessions and close "+
			"them after use", limit, l.r.shard)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(l.r.shard), 1000
	f.Detail.LimitName, f.Detail.LimitValue = "registrations_per_client", uint64(limit)
	return f
}

// AddCounts adds the sessions, holds and waits in the shards that this worker leads to the totals of the accounts that
// ask for them. totals is parallel to accounts. Call it only between steps.
func (w *Worker) AddCounts(accounts []*nodev1.AccountReport, totals []*nodev1.AccountTotal) {
	var machines []*shard.Machine
	for _, r := range w.replicas {
		if r.leader != nil && r.leader.servesLocks() {
			r.m.TrackPrefixes(w.quotas.CountedPrefixes())
			machines = append(machines, r.m)
		}
	}
	for i, a := range accounts {
		if !a.WantCounts {
			continue
		}
		add := func(u shard.Usage) {
			totals[i].UnarySessions += uint64(u.Homes)
			totals[i].Holds += uint64(u.Holds)
			totals[i].Waits += uint64(u.Waits)
		}
		s := quota.DecodeSubject(a.Subject)
		owner := shard.OwnerOf(s.Name)
		for _, m := range machines {
			if s.Scope == quota.Prefix {
				add(m.PrefixUsage(s.Name))
			} else { // an identity or a client name; a cluster has both only just after access control was enabled
				add(m.AccountUsage(shard.Account{Owner: owner}))
				add(m.AccountUsage(shard.Account{Client: s.Name}))
			}
		}
	}
}
