package shard

// epochAudit checks invariant 15, which relates two states. It shares no code with the commands: it copies the holds
// and waits at each check, and notes the commands that may end one without raising the epoch.
type epochAudit struct {
	firstEpoch uint64
	epochs     map[auditedAcquire]uint64
	excused    map[auditedAcquire]bool
}

type auditedAcquire struct {
	registration Registration
	id           AcquireID
	name         string
	waits        bool
}

// observe notes an applied command. x may be nil.
func (x *epochAudit) observe(c *Command) {
	if x == nil {
		return
	}
	hold := auditedAcquire{registration: c.Registration, id: c.Acquire, name: c.Name}
	wait := hold
	wait.waits = true
	switch c.Kind {
	case KindRelease:
		x.excused[hold], x.excused[wait] = true, true
	case KindCancel:
		x.excused[wait] = true
		x.excused[hold] = x.excused[hold] || c.Acquire.Seq != 0
	case KindWaitTimeout:
		x.excused[wait] = true
	}
}

// observeEvents notes the waits that a change of a limit has rejected. Their callers learn of that as of a timeout. x
// may be nil.
func (x *epochAudit) observeEvents(events []Event) {
	if x == nil {
		return
	}
	for _, e := range events {
		if e.Kind == EventWaitEnded && e.Status != StatusOK {
			x.excused[auditedAcquire{e.Registration, e.Acquire, e.Name, true}] = true
		}
	}
}

// epochs compares the registrations with their state at the previous check.
func (k *checker) epochs() {
	m := k.m
	now := &epochAudit{
		firstEpoch: m.firstEpoch, epochs: map[auditedAcquire]uint64{}, excused: map[auditedAcquire]bool{},
	}
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		r := m.regs.At(slot)
		m.eachHoldAndWait(r, func(a *acqRec) {
			name := string(m.nameOf(m.locks.At(a.lock)))
			now.epochs[auditedAcquire{r.number, m.acquireID(a), name, a.state() == acqWaiting}] = r.epoch
		})
	}
	before := m.audit
	m.audit = now
	if before == nil {
		return
	}
	for a, epoch := range before.epochs {
		if v, live := m.Get(a.registration); !live || v.Epoch > epoch {
			continue
		}
		granted := a
		granted.waits = false
		switch {
		case before.firstEpoch != now.firstEpoch: // the replica may have missed the end of any hold
			k.fail(15, "registration %d kept epoch %d through a recovery", a.registration, epoch)
		case now.epochs[a] == 0 && now.epochs[granted] == 0 && !before.excused[a]:
			k.fail(15, "an acquire of %q left registration %d, whose epoch is still %d", a.name, a.registration, epoch)
		}
	}
}
