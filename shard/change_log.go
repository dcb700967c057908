package shard

import "time"

// changeRetention is the minimum leader time for which a changeLog keeps an entry.
const changeRetention = int64(30 * time.Second)

// changeLog records the seqs that each recent rise of an epoch affected, with 0 for an acquire that has a request ID.
// A client then need not name its other holds (T6). It is a cache: snapshots and hashes omit it, and no command depends
// on it.
type changeLog struct {
	recent, old map[changeKey][]uint64
	rotated     int64
}

type changeKey struct {
	registration Registration
	epoch        uint64
}

func (l *changeLog) add(k changeKey, seqs []uint64) {
	if l.recent == nil {
		l.recent = map[changeKey][]uint64{}
	}
	l.recent[k] = seqs
}

func (l *changeLog) get(k changeKey) (seqs []uint64, ok bool) {
	if seqs, ok = l.recent[k]; !ok {
		seqs, ok = l.old[k]
	}
	return seqs, ok
}

func (l *changeLog) expire(now int64) {
	if now-l.rotated >= changeRetention {
		l.recent, l.old, l.rotated = nil, l.recent, now
	}
}

// seqs returns the seqs of a registration's holds and waits in a frozen span.
func (f *frozenSpan) seqs(r Registration) (seqs []uint64) {
	for _, x := range f.membersOf(r) {
		seqs = append(seqs, x.seq)
	}
	return seqs
}
