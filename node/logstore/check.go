package logstore

import "fmt"

// Check returns an error that wraps ErrCorrupt, with the shard and index, unless s satisfies these rules:
//
//   - The replica ID is set.
//   - The entries are contiguous with each other and with the base.
//   - Terms are positive, non-decreasing and consistent with the base's term.
//   - Base.Index <= HardState.Commit <= last index.
//   - HardState.Term is at least the term of the last entry and of the base.
func Check(s *ReplicaState) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: shard %d: %s", ErrCorrupt, s.Shard, fmt.Sprintf(format, args...))
	}
	if s.Replica == 0 {
		return bad("no replica id is stored")
	}
	last, lastTerm := s.Base.Index, s.Base.Term
	for i, e := range s.Entries {
		index, term := e.GetIndex(), e.GetTerm()
		switch {
		case i == 0 && index > s.Base.Index+1:
			return bad("entries begin at index %d, after the base %d: entries are missing", index, s.Base.Index)
		case i > 0 && index != s.Entries[i-1].GetIndex()+1:
			return bad("index %d follows index %d: entries are missing", index, s.Entries[i-1].GetIndex())
		case term == 0:
			return bad("index %d has term 0", index)
		case i > 0 && term < s.Entries[i-1].GetTerm():
			return bad("index %d has term %d, lower than term %d before it", index, term, s.Entries[i-1].GetTerm())
		case index == s.Base.Index && term != s.Base.Term:
			return bad("index %d has term %d but the base there has term %d", index, term, s.Base.Term)
		case index > s.Base.Index && term < s.Base.Term:
			return bad("index %d has term %d, lower than the base's term %d", index, term, s.Base.Term)
		}
	}
	if n := len(s.Entries); n > 0 {
		if i := s.Entries[n-1].GetIndex(); i < s.Base.Index {
			return bad("entries end at index %d, before the base %d", i, s.Base.Index)
		}
		last, lastTerm = s.Entries[n-1].GetIndex(), s.Entries[n-1].GetTerm()
	}
	if c := s.HardState.Commit; c < s.Base.Index || c > last {
		return bad("commit index %d is not within base %d and last index %d", c, s.Base.Index, last)
	}
	if s.HardState.Term < lastTerm {
		return bad("hard state has term %d, lower than term %d at index %d", s.HardState.Term, lastTerm, last)
	}
	return nil
}
