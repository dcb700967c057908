// Package core decides everything that a session of the SDK decides: when to
// renew, what to send again after a reconnect, how long each lease can be
// believed, when a hold is lost, when to try another gateway.
//
// It is exported for the simulator (ops/test/sim); no compatibility promise.
//
// It is a function of its inputs and of the time that comes with each: no
// clock, no goroutine, no I/O; randomness is handed in. Every method takes the
// time and appends what must be done to an Output. Time is a clock that keeps
// running while the host is suspended, from any origin.
//
// # How long a lease is believed
//
// A grant counts what was left of the registration's deadline when the shard's
// leader proposed it, from the first sending of the acquire. A covering
// acknowledgement of a RenewOp counts one TTL from the sending of that RenewOp.
// The later of the two is the lease. The deadline that callers see is the lease
// less Config.DriftPPM of the TTL (each of two clocks may be 1% off) and an
// allowance for scheduling (20 ms or 0.5% of the TTL, whichever is more).
//
// docs/design/stream-leases.md describes which registrations a renewal lists.
//
// # Distance
//
// How long acknowledgements take, and how far away the gateway is, decide how patient a
// session is with a stream, how long a dial may take, and how often it renews: one of two
// heartbeats in a row may come to nothing, or a link may stall for most of a second, and
// its holds live on, on the same stream. A stream is left only for one on which a gateway
// gave a sign of life, since both may share a link that stalls.
//
// # Holds that move
//
// Names move from shard to shard while they are held and waited for. A client
// learns of it by inventories: a hold that the list of a registration shows, with
// the seq and the token that it has here, belongs to that registration from then
// on, whatever it belonged to before. It keeps the later of its leases, and covers
// of the new registration count, whenever they were sent. What is missing in a list
// that names other shards (elsewhere) has left its registration: it keeps the lease
// that it has, is renewed by nobody, and lists are asked for until one shows it or
// the lease is over. Waits keep their seq, and with it their place.
//
// That is sound, since a registration's deadline is never before the end of a lease
// that it gave, and a hold takes its deadline along: once it is on its way, its old
// shard acknowledges nothing for it, and it joins its new registration with the
// later of both deadlines. So what a list shows under a registration is honoured for
// as long as that registration promised anything up to then, also by
// acknowledgements of renewals that were sent before the hold came. Later
// acknowledgements count only while no hold can have left: each that leaves or comes
// raises the epoch, which is told as events_dropped, and then nothing counts before
// the next list (K6). A list that was read before the hold left, and arrives after
// that of its new registration, brings it back for a while; what it is credited
// there was promised while it was there.
//
// While a shard moves in many slices, every acknowledgement may need a list. It counts
// with the first one of its epoch or a later one, whatever was acknowledged since. One can be
// asked for an eighth of a TTL after the one before it, or earlier, and may have to
// be repeated once. So a lease is renewed by the renewal after it within 1/3 + 2/8 of
// a TTL and the time of the ways: with a TTL of 2 s after 1.2 s of the 1.9 s that its
// holder counts on. With a TTL of 4 s or more each list may take 200 ms longer, as it waits
// for the shard's next heartbeats. However many slices there are, lists are asked for once a second
// at most, or eight times in a TTL that is shorter than 8 s.
//
// # Invariants
//
//	K1  A sending time is taken before the operation is handed to the stream,
//	    so no lease counts from later than its sending.
//	K2  Timers that are due are served before any input: what was lost while
//	    the process stood still is lost before a buffered renewal is read.
//	K3  A hold that was reported lost is never believed again, and if the
//	    service may still have it, a Cancel for it is repeated until it is
//	    acknowledged (after the lock-delay where one was asked for).
//	K4  An acquire that was sent leaves the table only when the service said
//	    that it holds nothing (ended, cancelled, released, lost). The expiry of its
//	    registration does not say so of a wait, whose name may have gone to another
//	    shard before, nor does the end of what was asked for twice under one seq: then
//	    it is cancelled. first_incomplete_seq passes no acquire in the table but such as were
//	    granted to their callers.
//	K5  A seq names one acquire for ever. Asking anew takes a new one.
//	K6  The known epoch of a registration rises only with events that were
//	    applied, or with an inventory. An acknowledgement of a higher epoch
//	    counts only after an inventory of that epoch, or a later one.
//	K7  StreamGens rise by one with every stream that carries a Resume.
//	K8  While a stream is up a renewal is due within TTL/3, and while none is
//	    up a dial is under way or due within a second.
//	K9  No effect depends on the order of a map's iteration.
//	K10 A hold is credited only by the registration that it was granted under,
//	    or that listed it last; one that left that, by none.
package core
