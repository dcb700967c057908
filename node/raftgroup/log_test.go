package raftgroup

import (
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3/raftpb"
)

// entriesFrom returns one empty entry per term, with consecutive indexes.
func entriesFrom(index uint64, terms ...uint64) (es []*raftpb.Entry) {
	for i, term := range terms {
		es = append(es, &raftpb.Entry{Index: new(index + uint64(i)), Term: new(term)})
	}
	return es
}

// A slice returned by Entries can wait in a transport queue while the log changes.
func TestLogNeverOverwritesReturnedEntries(t *testing.T) {
	for name, change := range map[string]func(*Log){
		"conflict":         func(l *Log) { l.append(entriesFrom(5, 3, 3, 3)) },
		"shorter conflict": func(l *Log) { l.append(entriesFrom(5, 3)) },
		"compaction":       func(l *Log) { l.Compact(6) },
		"snapshot":         func(l *Log) { l.Reset(logstore.Base{Index: 9, Term: 5}) },
	} {
		l := newLog(&logstore.ReplicaState{Base: logstore.Base{Index: 4, Term: 2}, Entries: entriesFrom(5, 2, 2, 4)})
		queued, err := l.Entries(6, 8, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		want := slices.Clone(queued)
		change(l)
		l.append(entriesFrom(l.Last()+1, 5, 5))
		if !slices.Equal(queued, want) {
			t.Errorf("%s: queued entries changed from %v to %v", name, want, queued)
		}
	}
}
