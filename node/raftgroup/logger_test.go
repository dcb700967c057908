package raftgroup

import (
	"testing"

	"go.etcd.io/raft/v3"
)

func TestRaftLoggerPanics(t *testing.T) {
	for _, f := range []func(raft.Logger){
		func(l raft.Logger) { l.Panic("x") }, func(l raft.Logger) { l.Panicf("x") },
		func(l raft.Logger) { l.Fatal("x") }, func(l raft.Logger) { l.Fatalf("x") },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Error("the logger returned from a fatal error")
				}
			}()
			f(raftLogger{})
		}()
	}
}
