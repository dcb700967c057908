package shard

import (
	"bytes"
	"strings"
)

const (
	// maxLostScanned bounds the work of finding Loss.CommonPrefix.
	maxLostScanned = 16 * MaxLostListed
	// maxCommonPrefix bounds its size in bytes.
	maxCommonPrefix = 128
)

// Loss describes the holds that a session lost by one expiry, forced release or revocation, or else a minimum
// hold that an admin ended. It is for reports only: Unlisted depends on the prefixes that the replica tracks.
type Loss struct {
	Kind LossKind
	// WallMS is that of the entry, so all replicas report the same time.
	WallMS int64
	// Session is set only for LossOfHolds, and Client is empty for LossOfMinHold.
	Session        SessionID
	Client         string
	Reason         Reason
	Actor, Comment string
	// Holds is positive. Listed has them in token order, unless there are more than MaxLostListed; Unlisted then counts
	// them by tracked prefix. The caller must not modify Listed.
	Holds    int
	Listed   []LostHold
	Unlisted []PrefixHolds
	// CommonPrefix starts the names of all the holds. It is empty if Holds is 1 or exceeds maxLostScanned.
	CommonPrefix string
}

// LossKind tells what a Loss has ended. The kinds other than LossOfHolds concern one lock, which has no holder.
type LossKind uint8

// The kinds of a Loss.
const (
	LossOfHolds LossKind = iota
	LossOfMinHold
	LossOfReservation
	LossByTakeOver
)

// PrefixHolds is a number of holds whose names have a prefix.
type PrefixHolds struct {
	Prefix string
	Holds  int
}

// loseHold records that the current command ends hold h of a live registration, and is not the holder's own release or
// cancel (invariant 15).
func (m *Machine) loseHold(h uint32, reason Reason) {
	a := m.acqs.At(h)
	hold := LostHold{Name: string(m.nameOf(m.locks.At(a.lock))), Token: Token(a.token), Acquire: m.acquireID(a)}
	actor, comment := strings.Clone(m.cmd.Actor), strings.Clone(m.cmd.Comment)
	r := m.regs.Mut(&m.cow, a.reg)
	r.losses = append(r.losses, lossRec{hold.Name, hold.Token, reason, actor, comment})
	if n := len(r.losses) - int(m.limits.LossesPerRegistration); n > 0 {
		m.discards[DiscardEvictedLoss]++
		r.losses = r.losses[n:]
	}
	if reason == ReasonForced {
		m.reportLoss(a.reg, Loss{Reason: reason, Actor: actor, Comment: comment, Holds: 1, Listed: []LostHold{hold}})
	}
	m.raiseEpoch(a.reg, []uint64{a.checksum()}, Event{
		Kind: EventLost, Acquire: hold.Acquire, Name: hold.Name, Token: hold.Token, Reason: reason,
		LosesHolds: reason != ReasonCancelled,
	})
}

// reportLoss adds a loss of a live registration to the output.
func (m *Machine) reportLoss(slot uint32, l Loss) {
	r := m.regs.At(slot)
	l.WallMS, l.Session, l.Client = m.wallMS, r.session, r.client
	if l.Holds > 1 && l.Holds <= maxLostScanned {
		l.CommonPrefix = m.commonPrefix(r)
	}
	if len(l.Listed) == 0 {
		for _, p := range m.usage.regs[slot].prefixes {
			l.Unlisted = append(l.Unlisted, PrefixHolds{m.usage.prefixes[p.index], p.Holds})
		}
	}
	m.out.Losses = append(m.out.Losses, l)
}

// commonPrefix returns a prefix of the names of all holds of r. It is valid UTF-8.
func (m *Machine) commonPrefix(r *regRec) string {
	var prefix []byte
	for _, l := range []list{r.uncontended, r.contended} {
		for h := l.head; h != none; h = m.acqs.At(h).next {
			name := m.nameOf(m.locks.At(m.acqs.At(h).lock))
			if prefix == nil {
				prefix = name[:min(len(name), maxCommonPrefix)]
			}
			for !bytes.HasPrefix(name, prefix) {
				prefix = prefix[:len(prefix)-1]
			}
		}
	}
	return strings.ToValidUTF8(string(prefix), "")
}

// reportEndedMinHold adds to the output that the current command ends the minimum hold or the reservation of its lock.
func (m *Machine) reportEndedMinHold(kind LossKind, token Token, client string) {
	m.out.Losses = append(m.out.Losses, Loss{
		Kind: kind, WallMS: m.wallMS, Client: client, Reason: ReasonForced,
		Actor: strings.Clone(m.cmd.Actor), Comment: strings.Clone(m.cmd.Comment),
		Holds: 1, Listed: []LostHold{{Name: strings.Clone(m.cmd.Name), Token: token}},
	})
}
