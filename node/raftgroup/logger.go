package raftgroup

import (
	"fmt"
	"strings"
)

// raftLogger routes the raft library's log to Host.Log. Its info messages describe every vote of every shard, and
// the worker logs leader changes itself, so they are demoted to debug level. Fatal and Panic must not return.
type raftLogger struct{ g *Group }

func (l raftLogger) Debug(v ...any)            { l.Debugf("%s", fmt.Sprint(v...)) }
func (l raftLogger) Debugf(f string, v ...any) { l.logf(LevelDebug, f, v...) }
func (l raftLogger) Info(v ...any)             { l.Infof("%s", fmt.Sprint(v...)) }
func (l raftLogger) Infof(f string, v ...any)  { l.logf(LevelDebug, f, v...) }
func (l raftLogger) Warning(v ...any)          { l.Warningf("%s", fmt.Sprint(v...)) }
func (l raftLogger) Error(v ...any)            { l.Errorf("%s", fmt.Sprint(v...)) }
func (l raftLogger) Errorf(f string, v ...any) { l.logf(LevelError, f, v...) }
func (l raftLogger) Fatal(v ...any)            { l.Panic(v...) }
func (l raftLogger) Fatalf(f string, v ...any) { l.Panicf(f, v...) }
func (raftLogger) Panic(v ...any)              { panic("raft: " + fmt.Sprint(v...)) }
func (raftLogger) Panicf(f string, v ...any)   { panic("raft: " + fmt.Sprintf(f, v...)) }

// Warningf demotes the loss of a quorum, which every shutdown of a whole cluster causes in every shard.
func (l raftLogger) Warningf(f string, v ...any) {
	level := LevelWarn
	if strings.Contains(f, "quorum is not active") {
		level = LevelInfo
	}
	l.logf(level, f, v...)
}

func (l raftLogger) logf(level int, format string, v ...any) {
	if level > LevelDebug || l.g.cfg.DebugLog {
		l.g.host.Log(level, fmt.Sprintf(format, v...), "from", "raft", "replica", l.g.ID)
	}
}

// Log levels, with the values of package slog.
const (
	LevelDebug = -4
	LevelInfo  = 0
	LevelWarn  = 4
	LevelError = 8
)
