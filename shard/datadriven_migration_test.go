package shard

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// This file implements the migration directives of TestDataDriven.

type shardOfStory struct {
	rig  *rig
	regs map[string]Registration
}

func shardName(id ID) string { return string(rune('a' + id - 1)) }

func shardID(name string) ID { return ID(name[0]-'a') + 1 }

func (s *story) goTo(name string) {
	x := s.shards[name]
	if x == nil {
		x = &shardOfStory{&rig{t: s.t, m: New(Config{ID: shardID(name), Owns: []Selector{{Prefix: name + "/", HashLast: top}}}), time: 100e9}, map[string]Registration{}}
		s.shards[name] = x
	}
	s.rig, s.regs = x.rig, x.regs
}

// parseMigration parses a command such as "freeze 1/2 to=b prefix=jobs/".
func (s *story) migration(f []string) (Command, bool) {
	kind := map[string]Kind{
		"begin": KindBegin, "freeze": KindFreeze, "purge": KindPurge, "reject": KindReject, "unfreeze": KindUnfreeze,
	}[f[0]]
	if kind == 0 {
		return Command{}, false
	}
	h := &Migration{Generation: s.m.Generation()}
	h.ID, h.Slice = migrationAndSlice(f[1])
	if kind == KindFreeze {
		h.Selector.HashLast = top
	}
	for _, w := range f[2:] {
		k, v, _ := strings.Cut(w, "=")
		switch k {
		case "from", "to":
			h.Peer = shardID(v)
		case "prefix":
			h.Selector.Prefix = v
		case "generation":
			h.Generation, _ = strconv.ParseUint(v, 10, 64)
		case "completed-below":
			h.Below, _ = strconv.ParseUint(v, 10, 64)
		case "lease":
			who, left, _ := strings.Cut(v, ":")
			d, _ := time.ParseDuration(left)
			r, _ := s.m.Get(s.regs[who])
			h.Left = append(h.Left, Remaining{r.Registration, r.Epoch, int64(d)})
		}
	}
	return Command{Kind: kind, Migration: h}, true
}

func migrationAndSlice(s string) (uint64, uint32) {
	h, n, _ := strings.Cut(s, "/")
	id, _ := strconv.ParseUint(h, 10, 64)
	slice, _ := strconv.ParseUint(n, 10, 32)
	return id, uint32(slice)
}

func showMigration(c Command) string {
	name := map[Kind]string{
		KindBegin: "begin", KindFreeze: "freeze", KindImport: "import", KindPurge: "purge", KindReject: "reject", KindUnfreeze: "unfreeze",
	}[c.Kind]
	if c.Kind == KindBegin {
		return fmt.Sprintf("%s %d", name, c.Migration.ID)
	}
	return fmt.Sprintf("%s %d/%d", name, c.Migration.ID, c.Migration.Slice)
}

func showSlice(r Result) string {
	h := r.Migration
	s := fmt.Sprintf(", generation %d", h.Generation)
	if h.Slice != SliceUnknown {
		s = fmt.Sprintf(", slice %s", [...]string{"", "frozen", "purged", "unfrozen", "imported", "rejected"}[h.Slice]) + s
	}
	if h.Chunks > 0 {
		s += fmt.Sprintf(", %d chunks staged", h.Chunks)
	}
	return s
}

func showChange(e Event) string {
	what, peer := e.Selector.Prefix+"*", shardName(e.Shard)
	switch e.Kind {
	case EventFrozen:
		return what + "frozen for migration to " + peer
	case EventUnfrozen:
		return what + "unfrozen, not migrated to " + peer
	case EventMoved:
		return what + " moved to " + peer
	}
	s := what + "imported from " + peer
	if e.Left > 0 {
		s += fmt.Sprintf(" with %s left", time.Duration(e.Left))
	}
	return s
}

// transfer exports a span from another shard and imports it into the current one.
func (s *story) carry(t *testing.T, d *datadriven.TestData, out *strings.Builder) {
	var from string
	most := 1 << 30
	d.ScanArgs(t, "from", &from)
	if d.HasArg("chunks") {
		d.ScanArgs(t, "chunks", &most)
	}
	x := s.shards[from].rig.m.Export(migrationAndSlice(d.CmdArgs[0].Key))
	if x == nil {
		fmt.Fprintf(out, "not frozen at %s\n", from)
		return
	}
	defer x.Close()
	x.cap = 100
	for done := false; !done && most > 0; most-- {
		var c *Command
		for c == nil {
			c, done = x.Next(10)
		}
		c.Migration.Generation = s.m.Generation()
		if done || most == 1 {
			s.run(out, []Command{*c})
			return
		}
		s.apply(*c)
	}
}

func (s *story) owns(out *strings.Builder) {
	for _, x := range s.m.Selectors() {
		fmt.Fprintf(out, "owns %s*", x.Prefix)
		for _, e := range x.Excluded {
			fmt.Fprintf(out, "except %s*", e)
		}
		out.WriteByte('\n')
	}
	for _, f := range s.m.FrozenSlices() {
		fmt.Fprintf(out, "frozen %s*, %d locks, migrating to %s\n", f.Selector.Prefix, f.Names, shardName(f.To))
	}
}
