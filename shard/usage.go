package shard

import (
	"fmt"
	"slices"
)

// Account is the party that a registration is charged to: the identity that owns its session, or if there is none, its
// client name. Exactly one field is set.
type Account struct {
	Owner  Owner
	Client string
}

// String returns the text that identifies the account in requests and reports. The owner takes precedence.
func (a Account) String() string {
	if a.Owner != 0 {
		return fmt.Sprintf("owner:%012x", uint64(a.Owner))
	}
	return a.Client
}

// AccountOf returns the account of a session.
func AccountOf(session SessionID, client string) Account {
	if owner := session.Owner(); owner != 0 {
		return Account{Owner: owner}
	}
	return Account{Client: client}
}

// Usage counts the live state of an account or a prefix in one shard. A prefix has only holds and waits, and its
// holds include those that have ended but whose minimum hold is still recorded.
type Usage struct {
	Registrations, Holds, Waits int
	// ValueBytes is the size of the values of the holds and waits.
	ValueBytes int
	// Bytes estimates the memory of the registrations, holds, waits and cached results. It depends on GC progress.
	Bytes int
}

// These estimate the memory of records and their index entries, without strings.
const registrationBytes, holdOrWaitBytes, resultBytes = 512, 128, 112

func (u *Usage) add(v Usage, sign int) {
	u.Registrations += sign * v.Registrations
	u.Holds += sign * v.Holds
	u.Waits += sign * v.Waits
	u.ValueBytes += sign * v.ValueBytes
	u.Bytes += sign * v.Bytes
}

// usageIndex maintains the Usage of all accounts and of selected prefixes. It is derived from the state and affects no
// result, so replicas may track different prefixes.
type usageIndex struct {
	accounts map[Account]*accountUsage
	prefixes []string
	byPrefix []Usage    // parallel to prefixes
	regs     []regUsage // by slot; zero unless the registration is live
	minHolds int        // see Machine.MinHolds
	// unclaimed counts the reservations in delays, and reserving the linked holds and waits with a reservation key.
	unclaimed, reserving accountCounts
}

type accountUsage struct {
	Usage
	name string // Account.String
}

// regUsage lets the end of a registration update the index without visiting its holds.
type regUsage struct {
	account  *accountUsage
	bytes    int // Usage.Bytes of the registration's acquires
	prefixes []prefixShare
}

// prefixShare is a registration's part of usageIndex.byPrefix[index].
type prefixShare struct {
	index int
	Usage
}

// AccountUsage returns the usage of an account.
func (m *Machine) AccountUsage(a Account) Usage {
	if u := m.usage.accounts[a]; u != nil {
		return u.Usage
	}
	return Usage{}
}

// Accounts calls yield for the accounts that have a registration, in no particular order, until it returns false.
func (m *Machine) Accounts(yield func(Account, Usage) bool) {
	for a, u := range m.usage.accounts {
		if !yield(a, u.Usage) {
			return
		}
	}
}

// UsageOf returns [Account.String] and the usage of a registration's account, or zero values if it is not live.
func (m *Machine) UsageOf(r Registration) (account string, _ Usage) {
	slot, live := m.regByNumber[r]
	if !live {
		return "", Usage{}
	}
	u := m.usage.regs[slot].account
	return u.name, u.Usage
}

// TotalUsage returns the registrations, holds, waits and value bytes of all accounts.
func (m *Machine) TotalUsage() Usage {
	return Usage{
		Registrations: int(m.numRegs), Holds: int(m.numHolds), Waits: int(m.numWaits), ValueBytes: m.valueBytes,
	}
}

// PrefixUsage returns the usage of a prefix that was passed to TrackPrefixes, or zero.
func (m *Machine) PrefixUsage(prefix string) Usage {
	if i, ok := slices.BinarySearch(m.usage.prefixes, prefix); ok {
		return m.usage.byPrefix[i]
	}
	return Usage{}
}

// TrackPrefixes selects the prefixes for PrefixUsage. They must be sorted and not be modified later. A change visits
// all holds and waits.
func (m *Machine) TrackPrefixes(prefixes []string) {
	x := &m.usage
	if slices.Equal(x.prefixes, prefixes) {
		return
	}
	x.prefixes, x.byPrefix = prefixes, make([]Usage, len(prefixes))
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		x.regs[slot].prefixes = nil
		if len(prefixes) > 0 {
			m.eachHoldAndWait(m.regs.At(slot), func(a *acqRec) { m.countInPrefixes(a, 1) })
		}
	}
	if x.minHolds > 0 {
		x.minHolds, x.unclaimed = 0, accountCounts{}
		for h := uint32(1); h < m.exts.End(); h++ {
			m.countMinHold(m.exts.At(h), 1)
		}
	}
}

// MinHolds returns the number of locks that are recorded only for the minimum hold of an ended hold. It depends on GC
// progress, so it must not affect the result of a command.
func (m *Machine) MinHolds() int { return m.usage.minHolds }

// Unclaimed returns how many of [Machine.MinHolds] are reservations of an account, given as [Account.String].
func (m *Machine) Unclaimed(account string) int { return m.usage.unclaimed.byAccount[account] }

// Reservations is like Unclaimed, but includes the holds and waits that can leave a reservation. It also returns the
// total of all accounts.
func (m *Machine) Reservations(account string) (own, total int) {
	x := &m.usage
	return x.unclaimed.byAccount[account] + x.reserving.byAccount[account], x.unclaimed.total + x.reserving.total
}

// ReservedValueBytes returns the size of the values of all [Machine.Reservations]. Like [Machine.MinHolds], it must not
// affect the result of a command.
func (m *Machine) ReservedValueBytes() int {
	return m.usage.unclaimed.valueBytes + m.usage.reserving.valueBytes
}

// accountCounts counts the reservations of each account, also of one without a registration.
type accountCounts struct {
	byAccount  map[string]int // by Account.String
	total      int
	valueBytes int // of all accounts
}

func (c *accountCounts) add(a Account, value string, n int) {
	if c.byAccount == nil {
		c.byAccount = map[string]int{}
	}
	name := a.String()
	c.total += n
	c.valueBytes += n * len(value)
	c.byAccount[name] += n
	if c.byAccount[name] == 0 {
		delete(c.byAccount, name)
	}
}

// countMinHold adds (sign 1) or removes (sign -1) a lock's delay if it includes a minimum hold.
func (m *Machine) countMinHold(x *lockExt, sign int) {
	if x.delay.minHold == 0 {
		return
	}
	m.usage.minHolds += sign
	if r := x.delay.reservation; r != nil {
		m.usage.unclaimed.add(Account{r.owner, r.client}, r.value, sign)
	}
	name := string(m.nameOf(m.locks.At(x.lock)))
	for i := range MatchPrefixes(m.usage.prefixes, name) {
		m.usage.byPrefix[i].Holds += sign
	}
}

func (m *Machine) eachHoldAndWait(r *regRec, f func(*acqRec)) {
	for _, l := range []list{r.uncontended, r.contended, r.waits} {
		for h := l.head; h != none; h = m.acqs.At(h).next {
			f(m.acqs.At(h))
		}
	}
}

// usage returns a registration's contribution to its account, except for regUsage.bytes.
func (r *regRec) usage() Usage {
	return Usage{Registrations: 1, Holds: int(r.numHolds), Waits: int(r.numWaits), ValueBytes: r.valueBytes,
		Bytes: registrationBytes + len(r.client)}
}

// openUsage starts counting a registration that has no holds or waits yet.
func (m *Machine) openUsage(slot uint32) {
	x, r := &m.usage, m.regs.At(slot)
	account := AccountOf(r.session, r.client)
	if x.accounts[account] == nil {
		x.accounts[account] = &accountUsage{name: account.String()}
	}
	for int(slot) >= len(x.regs) {
		x.regs = append(x.regs, regUsage{})
	}
	x.regs[slot] = regUsage{account: x.accounts[account]}
	x.regs[slot].account.add(r.usage(), 1)
}

// closeUsage stops counting a registration, including the holds that await GC.
func (m *Machine) closeUsage(slot uint32) {
	x, r := &m.usage, m.regs.At(slot)
	u := &x.regs[slot]
	u.account.Bytes -= u.bytes
	u.account.add(r.usage(), -1)
	if u.account.Registrations == 0 {
		delete(x.accounts, AccountOf(r.session, r.client))
	}
	for _, share := range u.prefixes {
		x.byPrefix[share.index].add(share.Usage, -1)
	}
	*u = regUsage{}
}

// countAcquire adds (sign 1) or removes (sign -1) acquire h, unless its registration has ended.
func (m *Machine) countAcquire(h uint32, sign int) {
	x, a := &m.usage, m.acqs.At(h)
	if int(a.reg) >= len(x.regs) || x.regs[a.reg].account == nil {
		return
	}
	u := m.acquireUsage(h)
	x.regs[a.reg].bytes += sign * u.Bytes
	x.regs[a.reg].account.add(u, sign)
	if len(x.prefixes) > 0 && a.state() != acqCached {
		m.countInPrefixes(a, sign)
	}
}

// acquireUsage returns the contribution of acquire h to its account.
func (m *Machine) acquireUsage(h uint32) Usage {
	a := m.acqs.At(h)
	if a.state() == acqCached {
		return Usage{Bytes: resultBytes}
	}
	u := a.usage()
	u.ValueBytes = m.optionsOf(h).requested.ValueBytes()
	u.Bytes = holdOrWaitBytes + int(m.locks.At(a.lock).length) + u.ValueBytes
	return u
}

func (a *acqRec) usage() Usage {
	if a.state() == acqWaiting {
		return Usage{Waits: 1}
	}
	return Usage{Holds: 1}
}

func (m *Machine) countInPrefixes(a *acqRec, sign int) {
	x := &m.usage
	u, name := &x.regs[a.reg], string(m.nameOf(m.locks.At(a.lock)))
	for i := range MatchPrefixes(x.prefixes, name) {
		k := slices.IndexFunc(u.prefixes, func(s prefixShare) bool { return s.index == i })
		if k < 0 {
			k, u.prefixes = len(u.prefixes), append(u.prefixes, prefixShare{index: i})
		}
		u.prefixes[k].add(a.usage(), sign)
		x.byPrefix[i].add(a.usage(), sign)
	}
}

// NameUsage returns the holds and waits of one lock.
func (m *Machine) NameUsage(name string) Usage {
	h := m.findLock(name)
	if h == none {
		return Usage{}
	}
	l, _ := m.logicalLock(m.locks.At(h))
	return Usage{Holds: int(l.holders), Waits: int(l.waiters)}
}

// HoldsOrWaits reports whether r has a hold or wait with the given ID and lock name.
func (m *Machine) HoldsOrWaits(r Registration, id AcquireID, name string) bool {
	slot, ok := m.regByNumber[r]
	if !ok {
		return false
	}
	hash := HashName(name)
	h := m.findAcquire(slot, id, name, hash)
	return h != none && m.acqs.At(h).state() != acqCached && m.matchesName(m.acqs.At(h), name, hash)
}

// LongestLockDelay returns an upper bound of the lock-delay of any hold or wait, in nanoseconds.
func (m *Machine) LongestLockDelay() int64 { return m.longestLockDelay }

// LongestTTL returns the longest TTL of any registration in nanoseconds, and whether the shard has any hold. It takes
// time linear in the number of registrations.
func (m *Machine) LongestTTL() (ttl int64, held bool) {
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		ttl = max(ttl, m.regs.At(slot).ttl)
	}
	return ttl, m.numHolds > 0
}
