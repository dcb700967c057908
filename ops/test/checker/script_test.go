package checker

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// parse reads a scenario with one event per line:
//
//	<time> <actor> <verb> [#call] [lock] [key=value ...]
//
// The actor is c<n> (client n, with session s<n>), n<n> (a node) or - (none). A describe's result is written
// holds=s1:5,s2:6 (session:token) or holds=none; s1:5:shared overrides the mode.
func parse(text string) ([]history.Event, error) {
	var events []history.Event
	invoked := map[uint64]history.Event{}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "//")
		f := strings.Fields(line)
		if len(f) == 0 {
			continue
		}
		if len(f) < 3 {
			return nil, fmt.Errorf("%q: want time, actor and verb", line)
		}
		at, err := time.ParseDuration(f[0])
		if err != nil {
			return nil, err
		}
		e := history.Event{At: history.Time(at), Client: -1, Node: -1}
		actor, _ := strconv.Atoi(f[1][1:])
		switch f[1][0] {
		case 'c':
			e.Client, e.Session = actor, "s"+f[1][1:]
		case 'n':
			e.Node = actor
		}
		args := map[string]string{}
		for _, a := range f[3:] {
			k, v, ok := strings.Cut(a, "=")
			switch {
			case ok:
				args[k] = v
			case strings.HasPrefix(a, "#"):
				e.Call, err = strconv.ParseUint(a[1:], 10, 64)
				if err != nil {
					return nil, err
				}
			default:
				e.Name = a
			}
		}
		number := func(k string) uint64 {
			n, _ := strconv.ParseUint(args[k], 0, 64)
			return n
		}
		duration := func(k string) history.Time {
			d, _ := time.ParseDuration(args[k])
			return history.Time(d)
		}
		e.Token, e.Seq, e.TTL = number("token"), number("seq"), duration("ttl")
		e.Key, e.Reservation = number("key"), number("reservation")
		if s := args["session"]; s != "" {
			e.Session = s
		}
		was := invoked[e.Call]
		respond := func(op history.Op, o history.Outcome) {
			e.Kind, e.Op, e.Outcome, e.Name = history.Return, op, o, was.Name
			e.Mode, e.Permits, e.Limit = was.Mode, was.Permits, was.Limit
		}
		switch f[2] {
		case "opens":
			e.Kind = history.SessionOpened
		case "acquires":
			e.Kind, e.Op, e.Mode = history.Invoke, history.Acquire, history.Exclusive
			e.MinHold, e.Value = duration("min-hold"), args["value"]
			if args["mode"] == "shared" {
				e.Mode = history.Shared
			}
			if p, l, ok := strings.Cut(args["permits"], "/"); ok {
				a, _ := strconv.Atoi(p)
				b, _ := strconv.Atoi(l)
				e.Mode, e.Permits, e.Limit = history.Counted, uint32(a), uint32(b)
			}
		case "waits":
			e.Kind = history.Waiting
		case "granted":
			respond(history.Acquire, history.OK)
		case "busy":
			respond(history.Acquire, history.Busy)
		case "finds-ended":
			respond(was.Op, history.Ended)
		case "rolled-back":
			e.Kind, e.NextToken = history.RolledBack, number("next")
		case "abandons":
			respond(history.Acquire, history.Cancelled)
		case "ambiguous":
			respond(history.Acquire, history.OutcomeUnknown)
		case "believes":
			e.Kind, e.Name, e.Mode, e.Permits, e.Limit = history.BeliefBegins, was.Name, was.Mode, was.Permits,
				was.Limit
		case "stops":
			e.Kind, e.Name, e.MaxSuspend = history.BeliefEnds, was.Name, duration("max-suspend")
		case "releases":
			e.Kind, e.Op = history.Invoke, history.Release
		case "released":
			respond(history.Release, history.OK)
			e.Token = was.Token
		case "cancels":
			e.Kind, e.Op, e.Of = history.Invoke, history.Cancel, number("of")
		case "cancelled":
			respond(history.Cancel, history.OK)
		case "sets-min-hold":
			e.Kind, e.Op, e.MinHold = history.Invoke, history.SetMinHold, duration("min-hold")
		case "min-hold-set":
			respond(history.SetMinHold, history.OK)
		case "sets-limit", "removes-limit":
			e.Kind, e.Op = history.Invoke, history.SetLimit
			e.Limit, e.Remove = uint32(number("limit")), f[2] == "removes-limit"
		case "limit-set":
			respond(history.SetLimit, history.OK)
		case "limit-unconfirmed":
			respond(history.SetLimit, history.Unconfirmed)
		case "describes":
			e.Kind, e.Op = history.Invoke, history.Describe
		case "described", "force-released":
			respond(history.Describe, history.OK)
			if f[2] == "force-released" {
				e.Op = history.ForceRelease
			}
			for h := range strings.SplitSeq(args["holds"], ",") {
				s, t, ok := strings.Cut(h, ":")
				if !ok {
					continue
				}
				t, mode, _ := strings.Cut(t, ":")
				n, _ := strconv.ParseUint(t, 10, 64)
				holder := history.Holder{Session: s, Client: s, Token: n, Value: args["value"]}
				if mode == "shared" {
					holder.Mode = history.Shared
				}
				e.Holders = append(e.Holders, holder)
			}
		case "writes":
			e.Kind, e.Accepted, e.Unchecked = history.Write, args["accepted"] == "yes", args["unchecked"] == "yes"
		case "pauses":
			e.Kind = history.Paused
		case "resumes":
			e.Kind = history.Resumed
		case "dies":
			e.Kind = history.ClientDied
		case "session-ended":
			e.Kind = history.SessionOver
		case "applied":
			e.Kind, e.Shard, e.Index, e.Hash = history.Applied, uint32(number("shard")), number("index"), number("hash")
		case "fault":
			e.Kind = history.Fault
		case "healed":
			e.Kind = history.Healed
		case "served":
			e.Kind, e.Shard = history.Served, uint32(number("shard"))
		case "baseline":
			e.Kind, e.Count, e.Note = history.Baseline, int64(number("count")), args["resource"]
		case "regranted":
			e.Kind = history.Regranted
		case "forced":
			e.Kind = history.Forced
		case "force-releases":
			e.Kind, e.Op = history.Invoke, history.ForceRelease
		case "revokes":
			e.Kind, e.Op = history.Invoke, history.Revoke
		case "revoked":
			respond(history.Revoke, history.OK)
		case "ends":
			continue
		default:
			return nil, fmt.Errorf("%q: no such verb", f[2])
		}
		if e.Kind == history.Invoke && invoked[e.Call].Kind == 0 {
			invoked[e.Call] = e
		}
		events = append(events, e)
	}
	// A described holder defaults to the mode of the acquire that was granted its fencing token.
	for i := range events {
		for j := range events[i].Holders {
			h := &events[i].Holders[j]
			if h.Mode != 0 {
				continue
			}
			k := slices.IndexFunc(events, func(e history.Event) bool {
				return e.Kind == history.Return && e.Op == history.Acquire && e.Token == h.Token
			})
			if k >= 0 {
				h.Mode, h.Permits = events[k].Mode, events[k].Permits
			} else {
				h.Mode = history.Exclusive
			}
		}
	}
	return events, nil
}
