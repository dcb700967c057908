package worker

import (
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// stateResource is a limit on a shard's state that accounts share.
type stateResource int

const (
	sharedRegistrations stateResource = iota
	sharedHolds
	sharedWaits
	sharedValueBytes
	stateResources
)

// stateResourceNames are the names that the state machine gives to the limits.
var stateResourceNames = [stateResources]string{"registrations", "holds", "waits", "value_bytes"}

func (x stateResource) usedBy(u *shard.Usage) int {
	return [...]int{u.Registrations, u.Holds + u.Waits, u.Waits, u.ValueBytes}[x]
}

func (x stateResource) limit(l *shard.Limits) int {
	return int([...]uint32{l.Registrations, l.Holds, l.Waits, l.ValueBytes}[x])
}

// stateShares keeps each account within its share of the limits on a shard's state. The leader decides before it
// proposes, so the state machine needs no knowledge of shares, and a migration can import state of any account.
type stateShares struct {
	*termEnv
	proposer *proposer

	denials [stateResources]uint64 // since the last sample
	// minHolds counts the minimum holds that began in this term and have not elapsed. It omits reservations,
	// which are the only ones that the state machine counts by account.
	minHolds share.Pool[string]
	// minHoldEnds has the second of node time in which each charge of minHolds ends, and minHoldsEnding the accounts of
	// the charges by that second.
	minHoldEnds    map[shard.Token]int64
	minHoldsEnding map[int64]map[shard.Token]string
	second         int64 // all earlier seconds have been released
}

// checkRegistration returns the rejection of a command that would register its session beyond a share, or nil. caller
// is the account of its request, whose unapplied commands are assumed to be like this one.
func (s *stateShares) checkRegistration(c *shard.Command, caller string) *lockv1.Failure {
	_, own := s.usageOf(c)
	pending := s.proposer.pendingOf(caller, c.Kind != shard.KindAcquire)
	if _, registered := s.m.Lookup(c.Session); registered || !s.ready ||
		!overShare(own.Registrations, s.m.TotalUsage().Registrations, pending, 1, int(s.m.Limits().Registrations)) {
		return nil
	}
	return s.deny(sharedRegistrations)
}

func (s *stateShares) deny(x stateResource) *lockv1.Failure {
	limits := s.m.Limits()
	s.denials[x]++
	return s.exceeded(stateResourceNames[x], x.limit(&limits))
}

// checkAcquire is like checkRegistration for the hold or wait of an acquire.
func (s *stateShares) checkAcquire(c *shard.Command, caller string) *lockv1.Failure {
	m := s.m
	limits, total := m.Limits(), m.TotalUsage()
	pending := s.proposer.pendingOf(caller, false)
	account, own := s.usageOf(c)
	// A reservation takes its share of the holds in advance, because no share may reject its claim.
	reserved := m.Unclaimed(account)
	own.Holds, total.Holds = own.Holds+reserved, total.Holds+reserved
	exceeds := func(x stateResource, amount int) bool {
		return amount > 0 && overShare(x.usedBy(&own), x.usedBy(&total), pending, amount, x.limit(&limits))
	}
	switch {
	case exceeds(sharedHolds, 1) && !c.Options.IsClaim():
		return s.deny(sharedHolds)
	case exceeds(sharedValueBytes, c.Options.ValueBytes()):
		return s.deny(sharedValueBytes)
	case c.Options.MinHold() > 0 && !s.admitsMinHold(account, pending+own.Waits): // any wait may start one
		s.minHolds.Deny(account)
		return s.exceeded("min_holds", int(s.minHolds.Capacity))
	case !c.MayWait() || 2*(total.Waits+pending) < int(min(limits.Waits, limits.WaitersPerName)):
		return nil
	}
	// The state has no count per lock and account, so all of the account's waits are assumed to be for this lock.
	switch lock := m.NameUsage(c.Name); {
	case lock.Holds+lock.Waits == 0:
	case exceeds(sharedWaits, 1):
		return s.deny(sharedWaits)
	case overShare(min(own.Waits, lock.Waits), lock.Waits, pending, 1, int(limits.WaitersPerName)):
		s.denials[sharedWaits]++
		return s.exceeded("waiters_per_name", int(limits.WaitersPerName))
	}
	return nil
}

// overShare reports whether an account may not take amount more of a limit, after pending commands that each take as
// much. An account that uses nothing is left to the state machine.
func overShare(own, total, pending, amount, limit int) bool {
	own, total = own+pending*amount, total+pending*amount
	return own > 0 && !share.Admits(int64(own), int64(amount), int64(limit-total))
}

// exceeded has the reason of a quota, because like one it precedes deduplication.
func (s *stateShares) exceeded(limit string, value int) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, reason.QuotaExceeded,
		"this client has used its share of the limit %s of %d in shard %d; release locks, close unused sessions, or "+
			"retry later", limit, value, s.shard)
	f.Detail.Shard, f.Detail.RetryAfterMs = uint32(s.shard), 1000
	f.Detail.LimitName, f.Detail.LimitValue = "share_"+limit, uint64(value)
	return f
}

// admitsMinHold applies Limits.MinHolds, which the state machine cannot enforce because its count differs between
// replicas.
func (s *stateShares) admitsMinHold(account string, pending int) bool {
	free := max(s.replicaBytes()-int64(s.m.ReservedValueBytes()), 0)
	s.minHolds.Capacity = min(int64(s.cfg.Limits.MinHolds), free/minHoldBytes)
	own, total := s.m.Reservations(account)
	used := max(s.minHolds.Used()+int64(total), int64(s.m.MinHolds())) + int64(pending)
	return share.Admits(s.minHolds.UsedBy(account)+int64(own+pending), 1, s.minHolds.Capacity-used)
}

// chargeMinHold charges a minimum hold that starts now, unless a duplicate of its acquire has done so.
func (s *stateShares) chargeMinHold(token shard.Token, account string, d time.Duration) {
	if _, charged := s.minHoldEnds[token]; charged {
		return
	}
	if len(s.minHoldsEnding) == 0 {
		s.minHoldEnds, s.minHoldsEnding = map[shard.Token]int64{}, map[int64]map[shard.Token]string{}
		s.second = int64(s.now) / int64(time.Second)
	}
	end := (int64(s.now) + int64(d)) / int64(time.Second)
	if d > time.Hour {
		end += 60 - end%60 // bounds the number of maps
	}
	if s.minHoldsEnding[end] == nil {
		s.minHoldsEnding[end] = map[shard.Token]string{}
	}
	s.minHoldEnds[token], s.minHoldsEnding[end][token] = end, account
	s.minHolds.Charge(account, 1)
}

// rechargeMinHold moves the end of a charge. The account is used only for a minimum hold of an earlier term.
func (s *stateShares) rechargeMinHold(token shard.Token, account string, left time.Duration) {
	if _, charged := s.minHoldEnds[token]; charged {
		account = s.refundMinHold(token)
	}
	if left > 0 {
		s.chargeMinHold(token, account, left)
	}
}

// refundMinHold removes a charge and returns its account.
func (s *stateShares) refundMinHold(token shard.Token) string {
	end := s.minHoldEnds[token]
	account := s.minHoldsEnding[end][token]
	delete(s.minHoldEnds, token)
	delete(s.minHoldsEnding[end], token)
	if len(s.minHoldsEnding[end]) == 0 {
		delete(s.minHoldsEnding, end)
	}
	s.minHolds.Charge(account, -1)
	return account
}

func (s *stateShares) tick() {
	for ; len(s.minHoldsEnding) > 0 && s.second < int64(s.now)/int64(time.Second); s.second++ {
		for token := range s.minHoldsEnding[s.second] {
			s.refundMinHold(token)
		}
	}
}

// appendSamples names the largest account only for a resource that is half full, because that takes a scan.
func (s *stateShares) appendSamples(samples []share.Sample) []share.Sample {
	limits, total := s.m.Limits(), s.m.TotalUsage()
	for x := range stateResources {
		sample := share.Sample{Resource: stateResourceNames[x], Used: int64(x.usedBy(&total)),
			Capacity: int64(x.limit(&limits)), Denials: s.denials[x]}
		s.denials[x] = 0
		if sample.Denials > 0 || 2*sample.Used > sample.Capacity {
			for account, u := range s.m.Accounts {
				if n := int64(x.usedBy(&u)); n > sample.AccountUsed ||
					n == sample.AccountUsed && account.String() < sample.Account {
					sample.Account, sample.AccountUsed = account.String(), n
				}
			}
		}
		samples = append(samples, sample)
	}
	return samples
}
