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

func shardName(id ID) string { return string(rune('a' + id - 1)) }

func shardID(name string) ID { return ID(name[0]-'a') + 1 }

func (s *scenario) switchShard(name string) {
	if s.shards[name] == nil {
		m := New(Config{ID: shardID(name), Owns: []Selector{{Prefix: name + "/", HashLast: maxHash}}})
		s.shards[name] = &rig{t: s.t, m: m, time: 100e9}
	}
	s.rig = s.shards[name]
}

// parseMigration parses a command such as "freeze 1/2 to=b prefix=jobs/".
func (s *scenario) parseMigration(f []string) (Command, bool) {
	kind := map[string]Kind{
		"begin": KindBeginMigration, "freeze": KindFreeze, "purge": KindPurge, "reject": KindRejectSpan,
		"unfreeze": KindUnfreeze, "activate": KindActivate,
	}[f[0]]
	if kind == 0 {
		return Command{}, false
	}
	h := &Migration{Generation: s.m.Generation()}
	h.ID, h.Span = parseSpanID(f[1])
	if kind == KindFreeze {
		h.Selector.HashLast = maxHash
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
			h.CompletedBelow, _ = strconv.ParseUint(v, 10, 64)
		case "lease":
			client, left, _ := strings.Cut(v, ":")
			d, _ := time.ParseDuration(left)
			h.Leases = append(h.Leases, SpanLease{sessionOf(client), int64(d)})
		}
	}
	return Command{Kind: kind, Migration: h}, true
}

func parseSpanID(s string) (uint64, uint32) {
	h, n, _ := strings.Cut(s, "/")
	id, _ := strconv.ParseUint(h, 10, 64)
	span, _ := strconv.ParseUint(n, 10, 32)
	return id, uint32(span)
}

func showMigration(c Command) string {
	name := map[Kind]string{
		KindBeginMigration: "begin", KindFreeze: "freeze", KindImport: "import", KindPurge: "purge",
		KindRejectSpan: "reject", KindUnfreeze: "unfreeze", KindActivate: "activate",
	}[c.Kind]
	if c.Kind == KindBeginMigration {
		return fmt.Sprintf("%s %d", name, c.Migration.ID)
	}
	return fmt.Sprintf("%s %d/%d", name, c.Migration.ID, c.Migration.Span)
}

func showSpan(r Result) string {
	h := r.Migration
	s := fmt.Sprintf(", generation %d", h.Generation)
	if h.SpanState != SpanUnknown {
		s = fmt.Sprintf(", span %s", [...]string{"", "frozen", "purged", "unfrozen", "imported",
			"rejected", "active"}[h.SpanState]) + s
	}
	if h.Chunks > 0 {
		s += fmt.Sprintf(", %d chunks staged", h.Chunks)
	}
	return s
}

func showChange(e Event) string {
	label, peer := e.Selector.Prefix+"*", shardName(e.Shard)
	if e.Kind == EventMoved {
		return label + " moved to " + peer
	}
	s := label + " imported from " + peer
	if e.LeaseRemaining > 0 {
		s += fmt.Sprintf(" with %s left", time.Duration(e.LeaseRemaining))
	}
	return s
}

// transfer exports a span from another shard and imports it into the current one.
func (s *scenario) transfer(t *testing.T, d *datadriven.TestData, out *strings.Builder) {
	var from string
	limit := 1 << 30
	d.ScanArgs(t, "from", &from)
	if d.HasArg("chunks") {
		d.ScanArgs(t, "chunks", &limit)
	}
	x := s.shards[from].m.Export(parseSpanID(d.CmdArgs[0].Key))
	if x == nil {
		fmt.Fprintf(out, "not frozen at %s\n", from)
		return
	}
	defer x.Close()
	x.fixChunkSize(100)
	for done := false; !done && limit > 0; limit-- {
		var c *Command
		for c == nil {
			c, done = x.Next(10)
		}
		c.Migration.Generation = s.m.Generation()
		if done || limit == 1 {
			s.run(out, []Command{*c})
			return
		}
		s.apply(*c)
	}
}

func (s *scenario) owns(out *strings.Builder) {
	for _, x := range s.m.Selectors() {
		fmt.Fprintf(out, "owns %s*", x.Prefix)
		for _, e := range x.Excluded {
			fmt.Fprintf(out, " except %s*", e)
		}
		out.WriteByte('\n')
	}
	for _, f := range s.m.FrozenSpans() {
		direction := map[bool]string{false: "to", true: "from"}[f.Incoming]
		fmt.Fprintf(out, "frozen %s*, %d locks, migrating %s %s\n",
			f.Selector.Prefix, f.Names, direction, shardName(f.Peer))
	}
}
