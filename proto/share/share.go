// Package share divides a bounded resource among accounts without configuration. It is pure.
//
// An account may grow only while its use is at most Ratio times what is still free. This is the dynamic threshold of
// Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998). One account can take four fifths of an otherwise
// idle resource, and n greedy accounts together leave about 1/(4n+1) of it, so a modest account always finds room.
//
// It is exported for the servers and has no compatibility guarantee.
package share

import "cmp"

// Ratio bounds an account's use, as a multiple of the free capacity.
const Ratio = 4

// Admits reports whether an account that uses own units may take amount more, if the resource has free units left. An
// account that uses nothing may take whatever fits.
func Admits(own, amount, free int64) bool {
	return amount <= free && (own == 0 || own+amount <= Ratio*(free-amount))
}

// Pool records each account's use of one resource. Its memory is proportional to the number of accounts that use any.
// The zero value has no capacity. A Pool is not safe for concurrent use.
type Pool[K cmp.Ordered] struct {
	Capacity int64

	used      int64
	byAccount map[K]int64
}

// Take charges amount units to an account and returns true, unless [Admits] denies them.
func (p *Pool[K]) Take(account K, amount int64) bool {
	if !Admits(p.byAccount[account], amount, p.Capacity-p.used) {
		return false
	}
	p.Charge(account, amount)
	return true
}

// Charge changes an account's use unconditionally. A negative amount returns units.
func (p *Pool[K]) Charge(account K, amount int64) {
	if p.byAccount == nil {
		p.byAccount = make(map[K]int64)
	}
	p.used += amount
	if p.byAccount[account] += amount; p.byAccount[account] == 0 {
		delete(p.byAccount, account)
	}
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
