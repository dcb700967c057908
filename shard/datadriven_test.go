package shard

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
)

// TestDataDriven runs the scripts in testdata/scenarios. The -rewrite flag updates their output. Directives:
//
//	apply                  apply the input lines as the commands of one entry
//	time DURATION          advance leader time
//	due                    apply the due timer commands
//	describe NAME          print a lock
//	acquires C             print the holds and waits of client C
//	losses C               print the recorded losses of client C
//	tombstone C            print how C's last registration ended
//	restart                replace the machine with a restored snapshot
//	acquire-many PREFIX client=C first=N count=N
//	shard S                switch to shard a, b or c; b owns b/*, c owns c/*, a all other names
//	transfer M/N from=S [chunks=K]
//	                       import span N of migration M, or its first K chunks
//	owns                   print the owned selectors and frozen spans
//
// Commands, with the key=value options that parse and parseMigration accept:
//
//	expire|close|drop-idle C
//	acquire|confirm|cancel|release C NAME
//	release|force-release|end-lock-delay NAME token=T
//	set-limit NAME limit=N
//	apply-limit [NAME] stamp=GENERATION[:LIMIT]
//	set-min-hold NAME token=T min-hold=DURATION change=SEQ
//	begin M from=S
//	freeze M/N to=S prefix=P [lease=C:DURATION]
//	purge|unfreeze M/N to=S
//	reject M/N from=S
//
// A client's command names its session, unless it has the option registration=N.
func TestDataDriven(t *testing.T) {
	datadriven.Walk(t, "testdata/scenarios", func(t *testing.T, path string) {
		s := &scenario{rig: newRig(t), shards: map[string]*rig{}}
		s.m = New(Config{ID: 1, Floor: 1, Owns: []Selector{{Excluded: []string{"b/", "c/"}, HashLast: maxHash}}})
		s.shards["a"] = s.rig
		datadriven.RunTest(t, path, s.directive)
	})
}

type scenario struct {
	*rig
	shards map[string]*rig
}

func sessionOf(client string) (id SessionID) {
	copy(id[:], client)
	return id
}

// registration returns a client's live registration, or else its last one.
func (s *scenario) registration(client string) Registration {
	if v, ok := s.m.Lookup(sessionOf(client)); ok {
		return v.Registration
	}
	e, _ := s.m.Ended(sessionOf(client))
	return e.Registration
}

func (s *scenario) directive(t *testing.T, d *datadriven.TestData) string {
	arg := func(i int) string { return d.CmdArgs[i].Key }
	var out strings.Builder
	switch d.Cmd {
	case "apply":
		var c []Command
		for line := range strings.Lines(d.Input) {
			c = append(c, s.parse(t, d, strings.Fields(line)))
		}
		s.run(&out, c)
	case "time":
		p, err := time.ParseDuration(arg(0))
		if err != nil {
			d.Fatalf(t, "%v", err)
		}
		s.time += LeaderTime(p)
		return ""
	case "due":
		c := s.m.Due(s.time, 100)
		for _, x := range c {
			fmt.Fprintf(&out, "proposed: %s\n", s.command(x))
		}
		if len(c) == 0 {
			return "nothing\n"
		}
		s.run(&out, c)
	case "describe":
		s.describe(&out, s.m.Describe(arg(0)))
	case "acquires":
		v, ok := s.m.Lookup(sessionOf(arg(0)))
		if !ok {
			return "not registered\n"
		}
		fmt.Fprintf(&out, "registration %d, epoch %d, %d incoming\n", v.Registration, v.Epoch, v.Incoming)
		holds, waits := listAcquires(s.m, v.Registration)
		for _, h := range holds {
			fmt.Fprintf(&out, "holds %s (%s) token %d\n", h.name, showID(h.id), h.token)
		}
		for _, w := range waits {
			fmt.Fprintf(&out, "waits %s (%s)\n", w.name, showID(w.id))
		}
	case "losses":
		for _, l := range s.m.regs.At(s.m.regBySession[sessionOf(arg(0))]).losses {
			fmt.Fprintf(&out, "%s token %d: %s%s\n",
				l.name, l.token, showReason(l.reason), showAudit(l.actor, l.comment))
		}
	case "tombstone":
		e, ok := s.m.Ended(sessionOf(arg(0)))
		if !ok {
			return "no tombstone\n"
		}
		fmt.Fprintf(&out, "registration %d %s%s\n", e.Registration, showReason(e.Reason), showAudit(e.Actor, e.Comment))
	case "restart":
		s.reload(t)
	case "acquire-many":
		var client string
		var first, count int
		d.ScanArgs(t, "client", &client)
		d.ScanArgs(t, "first", &first)
		d.ScanArgs(t, "count", &count)
		var c []Command
		for i := first; i < first+count; i++ {
			c = append(c, Command{
				Kind: KindAcquire, Session: sessionOf(client), Client: client, TTL: 10e9,
				Acquire: AcquireID{Seq: uint64(i)}, Name: fmt.Sprintf("%s%d", arg(0), i), Mode: Exclusive,
			})
		}
		n := 0
		for _, r := range s.apply(c...) {
			if r.State == AcquireGranted {
				n++
			}
		}
		return fmt.Sprintf("%d granted\n", n)
	case "shard":
		s.switchShard(arg(0))
		return ""
	case "transfer":
		s.transfer(t, d, &out)
	case "owns":
		s.owns(&out)
	default:
		d.Fatalf(t, "unknown directive %s", d.Cmd)
	}
	if err := s.m.Check(); err != nil {
		d.Fatalf(t, "%v", err)
	}
	return out.String()
}

func (s *scenario) parse(t *testing.T, d *datadriven.TestData, f []string) Command {
	if c, ok := s.parseMigration(f); ok {
		return c
	}
	c := Command{}
	var words []string
	var options testOptions
	for _, w := range f[1:] {
		k, v, ok := strings.Cut(w, "=")
		if !ok {
			words = append(words, w)
			continue
		}
		n, _ := strconv.ParseUint(v, 10, 64)
		p, _ := time.ParseDuration(v)
		switch k {
		case "seq":
			c.Acquire.Seq = n
		case "request":
			c.Acquire.RequestID = [16]byte{byte(n)}
		case "token":
			c.Token = Token(n)
		case "registration":
			c.Registration = Registration(n)
		case "first-incomplete-seq":
			c.FirstIncompleteSeq = n
		case "permits":
			c.Permits = uint32(n)
		case "limit":
			c.Limit = uint32(n)
		case "stamp":
			fields, _ := fmt.Sscanf(v, "%d:%d", &c.Setting.Generation, &c.Setting.Limit)
			c.Setting.Matches = fields == 2
		case "epoch":
			c.Epoch = n
		case "term":
			c.Term = n
		case "wait":
			c.Wait = int64(p)
		case "lock-delay":
			options.lockDelay = int64(p)
		case "min-hold":
			options.minHold, c.MinHoldLeft = int64(p), int64(p)
		case "change":
			c.MinHoldSeq = n
		case "provisional":
			c.Provisional = v == "true"
		case "value":
			options.value = v
		case "mode":
			c.Mode = map[string]Mode{"shared": Shared, "counted": Counted, "exclusive": Exclusive}[v]
		case "reason":
			c.Reason = map[string]Reason{"revoked": ReasonRevoked}[v]
		case "actor":
			c.Actor = v
		case "comment":
			c.Comment = v
		default:
			d.Fatalf(t, "unknown argument %s", w)
		}
	}
	c.Options = options.encode()
	kinds := map[string]Kind{
		"acquire": KindAcquire, "cancel": KindCancel, "release": KindRelease,
		"expire": KindExpire, "close": KindClose, "drop-idle": KindDropIdle, "end-lock-delay": KindEndLockDelay,
		"force-release": KindForceRelease, "set-limit": KindSetLimit, "confirm": KindConfirm,
		"set-min-hold": KindSetMinHold, "apply-limit": KindApplyLimit,
	}
	c.Kind = kinds[f[0]]
	if c.Kind == 0 {
		d.Fatalf(t, "unknown command %s", f[0])
	}
	if c.Kind == KindEndLockDelay || c.Kind == KindForceRelease || c.Kind == KindSetLimit || c.Kind == KindApplyLimit ||
		c.Kind == KindSetMinHold || c.Kind == KindRelease && len(words) == 1 {
		c.Name = strings.Join(words, "")
		return c
	}
	client := words[0]
	if c.Kind == KindExpire || c.Kind == KindDropIdle {
		c.Registration = s.registration(client)
	} else if c.Registration == 0 {
		c.Session, c.Client, c.TTL = sessionOf(client), client, 10e9
	}
	if len(words) > 1 {
		c.Name = words[1]
	}
	if c.Kind == KindAcquire && c.Mode == 0 {
		c.Mode = Exclusive
	}
	if c.Kind == KindExpire {
		if v, ok := s.m.Get(c.Registration); ok && c.Epoch == 0 {
			c.Epoch = v.Epoch
		}
		if c.Term == 0 {
			c.Term = 1
		}
	}
	return c
}

func (s *scenario) run(out *strings.Builder, c []Command) {
	var labels []string
	for _, x := range c {
		labels = append(labels, s.command(x))
	}
	for i, r := range s.apply(c...) {
		fmt.Fprintf(out, "%s: %s\n", labels[i], showResult(r))
	}
	for _, e := range s.out.Events {
		client := strings.TrimRight(string(e.Session[:]), "\x00")
		switch e.Kind {
		case EventGranted:
			fmt.Fprintf(out, "-> %s: granted %s (%s) token %d\n", client, e.Name, showID(e.Acquire), e.Token)
		case EventWaitEnded:
			cause := showReason(e.Reason)
			if e.Status != StatusOK {
				cause = showResult(Result{Status: e.Status})
			}
			fmt.Fprintf(out, "-> %s: wait for %s (%s) ended: %s\n", client, e.Name, showID(e.Acquire), cause)
		case EventLost:
			fmt.Fprintf(out, "-> %s: lost %s (%s) token %d: %s, epoch %d\n",
				client, e.Name, showID(e.Acquire), e.Token, showReason(e.Reason), e.Epoch)
		case EventRegistrationEnded:
			fmt.Fprintf(out, "-> %s: registration %d ended: %s\n", client, e.Registration, showReason(e.Reason))
		case EventMoved, EventImported:
			fmt.Fprintf(out, "-> %s: %s, epoch %d\n", client, showChange(e), e.Epoch)
		}
	}
}

func (s *scenario) client(r Registration) string {
	if v, ok := s.m.Get(r); ok {
		return v.Client
	}
	return fmt.Sprintf("registration-%d", r)
}

func (s *scenario) command(c Command) string {
	if c.Migration != nil {
		return showMigration(c)
	}
	name := map[Kind]string{
		KindAcquire: "acquire", KindWaitTimeout: "wait-timeout", KindCancel: "cancel",
		KindRelease: "release", KindExpire: "expire", KindClose: "close", KindDropIdle: "drop-idle",
		KindEndLockDelay: "end-lock-delay", KindForceRelease: "force-release", KindSetLimit: "set-limit",
		KindConfirm: "confirm", KindSetMinHold: "set-min-hold", KindApplyLimit: "apply-limit",
	}[c.Kind]
	if c.Client != "" {
		name += " " + c.Client
	}
	if c.Registration != 0 {
		name += " " + s.client(c.Registration)
	}
	if c.Name != "" {
		name += " " + c.Name
	}
	if c.Acquire != (AcquireID{}) {
		name += " (" + showID(c.Acquire) + ")"
	}
	return name
}

func (s *scenario) describe(out *strings.Builder, l LockView) {
	mode := []string{"free", "exclusive", "shared", "counted"}[l.Mode]
	fmt.Fprintf(out, "%s: %s", l.Name, mode)
	if l.Mode == Counted {
		fmt.Fprintf(out, " limit %d", l.Limit)
	}
	if l.Delayed > 0 {
		fmt.Fprintf(out, ", delayed %s", time.Duration(l.Delayed))
	}
	out.WriteByte('\n')
	for _, h := range l.Holders {
		fmt.Fprintf(out, "  held by %s, token %d, permits %d, for %s\n",
			h.Client, h.Token, h.Permits, time.Duration(h.HeldFor))
		if value := decodeOptions(h.Options).value; value != "" {
			fmt.Fprintf(out, "    value %s\n", value)
		}
	}
	for _, w := range l.Queue {
		fmt.Fprintf(out, "  %s waits, permits %d, for %s\n", w.Client, w.Permits, time.Duration(w.Waiting))
	}
}

func showID(id AcquireID) string {
	if id.Seq != 0 {
		return fmt.Sprintf("seq %d", id.Seq)
	}
	return fmt.Sprintf("request %d", id.RequestID[0])
}

func showAudit(by, reason string) string {
	if by == "" {
		return ""
	}
	return fmt.Sprintf(" by %s, %s", by, reason)
}

func showReason(r Reason) string {
	return [...]string{
		"none", "expired", "forced", "revoked", "released by token", "closed", "busy", "wait timeout", "cancelled",
		"released", "registration ended", "idle",
	}[r]
}

func showResult(r Result) string {
	s := [...]string{
		"ok", "no registration", "", "stale", "mismatch", "not owner", "token not current",
		"mode conflict", "permit limit mismatch",
		"limit", "no effect", "invalid", "session ended", "not the holder",
		"frozen", "moved", "wrong generation", "no such migration", "overlap",
		StatusNoLimit: "no limit", StatusOverLimit: "over the limit", StatusStaleLimits: "stale limits",
	}[r.Status]
	if r.Shard != 0 {
		s += map[Status]string{StatusFrozen: ", migrating"}[r.Status] + " to " + shardName(r.Shard)
	}
	if r.Migration != nil {
		return s + showSpan(r)
	}
	switch {
	case r.Status == StatusSessionEnded:
		s += ": " + showReason(r.Reason) + showAudit(r.Actor, r.Comment)
	case r.State == AcquireGranted:
		s = fmt.Sprintf("granted, token %d", r.Token)
	case r.State == AcquireWaiting:
		s = fmt.Sprintf("waiting, %d in front", r.Position)
	case r.State == AcquireEnded && r.Status == StatusOK:
		s = "ended: " + showReason(r.Reason)
	case r.NumEnded > 0:
		s += fmt.Sprintf(", %d holds ended", r.NumEnded)
	}
	if r.Mode != 0 {
		s += fmt.Sprintf(", current mode %d limit %d", r.Mode, r.Limit)
	}
	if len(r.Holders) > 0 && r.State != AcquireGranted {
		s += ", held by"
		for _, h := range r.Holders {
			s += " " + h.Client
		}
	}
	return s
}
