// Package share divides a bounded resource among accounts without configuration. It is pure.
//
// An account may grow only while its use is at most Ratio times what is still free. This is the dynamic threshold of
// Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998). One account can take four fifths of an otherwise
// idle resource, and n greedy accounts together leave about 1/(4n+1) of the resource free, so an account that needs
// little always finds room.
//
// The package is only for the servers, and has no compatibility guarantee.
package share

import "cmp"

// Ratio bounds an account's use, as a multiple of the free capacity.
const Ratio = 4

// Admits reports whether an account that uses own units may take amount more, if the resource has free units left. An
// account that uses nothing may take whatever fits.
func Admits(own, amount, free int64) bool {
	return amount <= free && (own == 0 || own+amount <= Ratio*(free-amount))
}

// Pool records each account's use of one resource. Its memory is proportional to the number of accounts that use the
// resource. The zero value has no capacity. A Pool is not safe for concurrent use.
type Pool[K cmp.Ordered] struct {
	Capacity int64

	used      int64
	byAccount map[K]int64
	denials   denials[K]
}

// denials summarizes the denials since the last sample, and records the pool's state at the denial whose account used
// the most.
type denials[K any] struct {
	count     uint64
	account   K
	own, used int64
}

// Take charges amount units to an account and returns true, unless [Admits] denies them.
func (p *Pool[K]) Take(account K, amount int64) bool {
	own := p.byAccount[account]
	if !Admits(own, amount, p.Capacity-p.used) {
		p.Deny(account)
		return false
	}
	p.change(account, own, amount)
	return true
}

// Deny records that an account was rejected, delayed or evicted for lack of room. [Pool.Take] calls it.
func (p *Pool[K]) Deny(account K) {
	d := &p.denials
	d.count++
	if p.byAccount[account] >= d.own {
		d.account, d.own, d.used = account, p.byAccount[account], p.used
	}
}

// Charge changes an account's use unconditionally. A negative amount returns units.
func (p *Pool[K]) Charge(account K, amount int64) { p.change(account, p.byAccount[account], amount) }

// change adds amount to the use of an account that uses own units.
func (p *Pool[K]) change(account K, own, amount int64) {
	p.used += amount
	if own+amount == 0 {
		delete(p.byAccount, account)
		return
	}
	if p.byAccount == nil {
		p.byAccount = make(map[K]int64)
	}
	p.byAccount[account] = own + amount
}

// Clear returns the units of all accounts.
func (p *Pool[K]) Clear() {
	clear(p.byAccount)
	p.used = 0
}

// Used returns the units in use by all accounts.
func (p *Pool[K]) Used() int64 { return p.used }

// UsedBy returns the units in use by one account.
func (p *Pool[K]) UsedBy(account K) int64 { return p.byAccount[account] }

// Largest returns the account that uses most, and its use, in time linear in the number of accounts. Ties go to the
// lowest account. It returns zero values if the pool is unused.
func (p *Pool[K]) Largest() (account K, used int64) {
	for k, n := range p.byAccount {
		if n > used || n == used && k < account {
			account, used = k, n
		}
	}
	return account, used
}

// Sample describes a resource for metrics and diagnosis.
type Sample struct {
	// Resource is a constant, such as "gateway_calls". Several pools, such as one per shard, may have the same name.
	Resource string
	// Used and Capacity are in the resource's unit.
	Used, Capacity int64
	// Account uses most of the resource, namely AccountUsed. It is an identity, a client name or an address.
	Account     string
	AccountUsed int64
	// Denials counts the requests that were rejected, delayed or evicted since the previous sample.
	Denials uint64
}

// Full reports whether the resource has denied a request, or would deny any further request of its largest account.
func (s Sample) Full() bool {
	return s.Denials > 0 || s.Used > 0 && !Admits(s.AccountUsed, 1, s.Capacity-s.Used)
}

// Sample returns the pool's state, and resets its count of denials. If an account used more at a denial than any
// account uses now, the sample has the state at that denial, so that a burst between two samples is attributed to its
// cause. name formats an account.
func (p *Pool[K]) Sample(resource string, name func(K) string) Sample {
	d := p.denials
	p.denials = denials[K]{}
	if account, own := p.Largest(); own >= d.own {
		d.account, d.own, d.used = account, own, p.used
	}
	s := Sample{Resource: resource, Used: d.used, Capacity: p.Capacity, AccountUsed: d.own, Denials: d.count}
	if d.own > 0 {
		s.Account = name(d.account)
	}
	return s
}
