package shard

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/shard/internal/indexhash"
	"github.com/mortise-lock/mortise/shard/internal/slab"
)

// Machine is the replicated state of one lock shard. It is not safe for
// concurrent use.
type Machine struct {
	state
	cow slab.COW

	// Indexes and timers are derived from the state and rebuilt on restore.
	indexKey     indexhash.Key
	byName       slab.Index   // locks
	inNameOrder  slab.Ordered // locks; only listings read it
	byID         slab.Index   // acquires, by registration and AcquireID
	byToken      slab.Index   // shared and counted holds, and cached results of holds with a request ID
	regBySession map[SessionID]uint32
	regByNumber  map[Registration]uint32
	tombstoneOf  map[SessionID]uint32
	tombstonesBy tombstoneIndex
	usage        usageIndex
	queues       queueIndex

	waitTimers    timerHeap // waits, by deadline
	delayTimers   timerHeap // lock-delays with waiters, ended by KindEndLockDelay
	gcDelayTimers timerHeap // lock-delays without waiters, ended by GC
	idleTimers    timerHeap // registrations, by the time of their next idle check

	uncollected timerHeap // grants that their polling clients have not seen yet, by poll deadline

	// minHoldsEnd is an upper bound of the leader time at which the minimum holds of all holds end.
	minHoldsEnd int64
	// longestLockDelay is an upper bound of the lock-delays of all holds and waits.
	longestLockDelay int64

	// gcQueue lists the ended registrations whose holds or cached results have not all been freed.
	gcQueue          []endedReg
	movedTrimmed     int // number of leading entries of state.moved whose registration lists were dropped
	ownershipChanges []ownershipChange
	changes          changeLog
	restoredGen      uint64 // generation of the snapshot that this machine was restored from
	gcBudget         gcBudget
	discards         [NumDiscards]uint64
	audit            *epochAudit // nil until the first Check

	// Scratch state of the current Apply call.
	batch   Batch
	out     *ApplyResult
	cmd     *Command
	touched []uint32
	scratch []uint32
}

// New returns a shard in its initial state. To start identically, all replicas should restore one snapshot of
// it.
func New(cfg Config) *Machine {
	m := newMachine()
	m.id = cfg.ID
	for _, s := range cfg.Owns {
		s.Excluded = slices.Clone(s.Excluded)
		m.owns = append(m.owns, s)
	}
	m.limits = cfg.Limits
	m.limits.setDefaults()
	m.index, m.term = cfg.Index, cfg.Term
	floor := max(cfg.Floor, 1)
	m.nextToken, m.nextReg, m.firstEpoch = floor, floor, floor
	m.nextArrival, m.generation = 1, 1
	return m
}

func newMachine() *Machine {
	m := &Machine{
		cow:          slab.NewCOW(),
		indexKey:     indexhash.New(),
		gcBudget:     defaultGCBudget,
		regBySession: make(map[SessionID]uint32),
		regByNumber:  make(map[Registration]uint32),
		tombstoneOf:  make(map[SessionID]uint32),
		usage:        usageIndex{accounts: make(map[Account]*accountUsage)},
		queues:       make(queueIndex),
	}
	m.names = new(slab.Strings)
	m.byName, m.byID, m.byToken = slab.NewIndex(), slab.NewIndex(), slab.NewIndex()
	m.inNameOrder = slab.NewOrdered(func(h uint32) []byte { return m.nameOf(m.locks.At(h)) })
	return m
}

// idHash is the hash by which acquires are indexed.
func (m *Machine) idHash(reg uint32, id AcquireID) uint32 {
	var b [20]byte
	binary.LittleEndian.PutUint32(b[:], reg)
	if id.Seq != 0 {
		binary.LittleEndian.PutUint64(b[4:], id.Seq)
		return m.indexKey.Bytes(b[:12])
	}
	copy(b[4:], id.RequestID[:])
	return m.indexKey.Bytes(b[:])
}

func (m *Machine) tokenHash(t Token) uint32 { return m.indexKey.Uint64(uint64(t)) }

// ID returns the shard's ID.
func (m *Machine) ID() ID { return m.id }

// Applied is the index of the last applied entry.
func (m *Machine) Applied() uint64 { return m.index }

// AppliedTerm is the term of the last applied entry.
func (m *Machine) AppliedTerm() uint64 { return m.term }

// Time is the largest leader time seen so far.
func (m *Machine) Time() LeaderTime { return LeaderTime(m.time) }

// NextToken returns the fencing token of the next grant.
func (m *Machine) NextToken() Token { return Token(m.nextToken) }

// Limits returns the shard's limits.
func (m *Machine) Limits() Limits { return m.limits }

// Selectors are the names that the shard owns. The caller must not change them.
func (m *Machine) Selectors() []Selector { return m.owns }

// Apply applies the log entry at the given index, which must be Applied()+1, and overwrites *out with its
// results and events. Empty data is a no-op entry. On error the state is unchanged and the replica must stop,
// because skipping the entry would make it diverge.
func (m *Machine) Apply(index, term uint64, data []byte, out *ApplyResult) error {
	clear(out.Results)
	clear(out.Events)
	clear(out.Losses)
	out.Results, out.Events, out.Losses = out.Results[:0], out.Events[:0], out.Losses[:0]
	if index != m.index+1 {
		return fmt.Errorf("shard %d: entry %d can't follow entry %d", m.id, index, m.index)
	}
	if term < m.term {
		return fmt.Errorf("shard %d: entry %d has term %d, the entry before it has %d", m.id, index, term, m.term)
	}
	if len(data) > 0 {
		if err := decodeBatch(data, &m.batch); err != nil {
			return fmt.Errorf("shard %d: entry %d: %w", m.id, index, err)
		}
	}
	m.index, m.term = index, term
	if len(data) == 0 {
		return nil
	}
	m.time = max(m.time, int64(m.batch.Time))
	m.wallMS = m.batch.WallMS
	m.out = out
	out.Results = slices.Grow(out.Results, len(m.batch.Commands))[:len(m.batch.Commands)]
	clear(out.Results)
	for i := range m.batch.Commands {
		m.cmd = &m.batch.Commands[i]
		m.applyCommand(m.cmd, &out.Results[i])
		m.audit.observe(m.cmd)
	}
	m.audit.observeEvents(out.Events)
	m.out, m.cmd = nil, nil
	clear(m.batch.Commands)
	m.gc()
	return nil
}

func (m *Machine) applyCommand(c *Command, res *Result) {
	if c.Validate() != nil {
		res.Status = StatusInvalid
		return
	}
	switch c.Kind {
	case KindAcquire:
		m.acquire(c, res)
	case KindConfirm:
		m.confirm(c, res)
	case KindWaitTimeout:
		m.waitTimeout(c, res)
	case KindCancel:
		m.cancel(c, res)
	case KindRelease:
		m.release(c, res)
	case KindExpire:
		m.expire(c, res)
	case KindClose:
		m.close(c, res)
	case KindDropIdle:
		m.dropIdle(c, res)
	case KindEndLockDelay:
		m.endLockDelay(c, res)
	case KindForceRelease:
		m.forceRelease(c, res)
	case KindTakeOver:
		m.takeOver(c, res)
	case KindSetLimit:
		m.overrideLimit(c, res)
	case KindApplyLimit:
		m.applyLimit(c, res)
	case KindSetMinHold:
		m.setMinHold(c, res)
	case KindRaiseToken:
		m.nextToken = max(m.nextToken, min(uint64(c.Token), MaxCounter))
	case KindCheckpoint:
		m.checkpoint(c, res)
	case KindBeginMigration, KindFreeze, KindImport, KindPurge, KindRejectSpan, KindUnfreeze, KindActivate:
		m.applyMigration(c, res)
	case KindAssign:
		m.assign(c.Migration, res)
	default:
		// Unreachable: decodeBatch rejects unknown kinds.
		panic(fmt.Sprintf("shard: unknown command kind %d", c.Kind))
	}
}

func (m *Machine) emit(e Event) { m.out.Events = append(m.out.Events, e) }
