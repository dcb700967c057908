// Package locality says from where names are asked for, and whether another home
// would suit those who ask. It must not know how that is measured, nor how names move.
//
// # From an acquire to a suggestion
//
// A gateway counts the acquires that were granted at once, by the prefix of the name
// (Pins.Prefix) and by what they took (Took), and tells the node that answered. The
// node adds the region of the gateway and keeps the busiest pairs of both in a
// Window, which it reports with its load. Gather sums the reports of all nodes,
// Suggest compares the homes that each prefix could have, and a Chooser picks a new
// one for pins that allow it, when that has been better for long.
//
//	C1. All names that are counted under one prefix have the same home, whatever the
//	    pins are. So it is one decision where they live.
//	C2. A count is never too low, and too high by at most its error, as in package
//	    sketch. Suggestions go by what is certain: the count less its error.
//	C3. Nothing is suggested on a guess: of a tenth of the acquires, at most, the way
//	    may be unknown that they have or would have.
//	C4. A Chooser moves a pin at most once in Rest, and only to a home that was better
//	    by MinGain and MinShare at every look for Held. What it can't know, because
//	    it has just begun, counts against a move.
//
// Only acquires that were granted at once are counted: what others took is the time
// for which somebody held the lock, and says nothing about the way.
package locality
