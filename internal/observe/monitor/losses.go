package monitor

import (
	"encoding/hex"
	"hash/maphash"
	"log/slog"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

const (
	// Each team may log lossBurst losses at once, and then lossRate per second.
	lossRate, lossBurst = 1, 50
	// summaryDelay is the time from a team's first suppressed line to the line that counts them.
	summaryDelay = 5 * time.Second
	// sharedBudgets is the number of budgets for the clients that belong to no team, whose names are unbounded.
	sharedBudgets = 256
)

// lineBudget limits the lines about the losses of one team. The zero value is a full budget.
type lineBudget struct {
	mu         sync.Mutex
	limiter    *rate.Limiter
	suppressed int // since the last summary
}

type lossLogger struct {
	log        *slog.Logger
	suppressed prometheus.Counter
	seed       maphash.Seed
	shared     [sharedBudgets]lineBudget
}

func newLossLogger(log *slog.Logger, reg prometheus.Registerer) *lossLogger {
	l := &lossLogger{log: log, seed: maphash.MakeSeed(), suppressed: prometheus.NewCounter(prometheus.CounterOpts{
		Name: "mortise_unlogged_losses_total", Help: "Lost holds that have no log line of their own.",
	})}
	reg.MustRegister(l.suppressed)
	return l
}

// Lost counts and logs the holds that a session has lost in a shard. Only the shard's leader may call it.
func (m *Monitor) Lost(id shard.ID, loss *shard.Loss) {
	x, why := m.teams.Load(), expired
	switch loss.Reason {
	case shard.ReasonForced:
		why = forced
	case shard.ReasonRevoked:
		why = revoked
	}
	client := x.account(shard.AccountOf(loss.Session, loss.Client))
	client.losses[why].Add(float64(loss.Holds))
	x.all.losses[why].Add(float64(loss.Holds))
	for _, p := range loss.Unlisted {
		if t := x.prefix(p.Prefix); t != nil {
			t.losses[why].Add(float64(p.Holds))
		}
	}
	for _, h := range loss.Listed {
		for t := range x.withPrefixes(nil, h.Name) {
			t.losses[why].Inc()
		}
	}
	first := ""
	if len(loss.Listed) > 0 {
		first = loss.Listed[0].Name
	}
	m.losses.write(x, client, loss.Client, first, max(len(loss.Listed), 1), loss.Holds, func(i int) []any {
		args := []any{"holds", loss.Holds}
		if len(loss.Listed) > 0 {
			args = []any{"lock", loss.Listed[i].Name, "token", uint64(loss.Listed[i].Token)}
		}
		args = append(args, "reason", lossReasons[why], "shard", id, "session", hex.EncodeToString(loss.Session[:]))
		if why != expired {
			args = append(args, "actor", loss.Actor, "comment", loss.Comment)
		}
		return args
	})
}

// Dropped counts and logs a fast lock that its holder failed to extend. client is the holder's client name, or its
// address. The line has no token, because a fast token is a secret.
func (m *Monitor) Dropped(r Request, client string) {
	x := m.teams.Load()
	for t := range x.withPrefixes(x.client(r.Client), r.Lock) {
		t.losses[dropped].Inc()
	}
	m.losses.write(x, x.client(r.Client), client, r.Lock, 1, 1, func(int) []any {
		return []any{"lock", r.Lock, "reason", lossReasons[dropped]}
	})
}

// write logs as many lines about a client's lost holds as its budget allows, and counts the holds that get none.
func (l *lossLogger) write(x *teamIndex, owner *team, client, lock string, lines, holds int, line func(i int) []any) {
	if owner == x.other {
		for owner = range x.withPrefixes(nil, lock) {
			break
		}
	}
	b, subject := &owner.lines, owner.Subject
	if owner == x.other {
		b = &l.shared[maphash.String(l.seed, client)%sharedBudgets]
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.limiter == nil {
		b.limiter = rate.NewLimiter(lossRate, lossBurst)
	}
	for i := 0; i < lines && b.limiter.Allow(); i++ {
		l.log.Warn("lock lost", append(append(line(i), "client", client), teamAttrs(subject)...)...)
		holds--
	}
	if holds == 0 {
		return
	}
	if b.suppressed == 0 {
		time.AfterFunc(summaryDelay, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			l.log.Warn("further lost locks were not logged",
				append([]any{"suppressed", b.suppressed, "first_client", client}, teamAttrs(subject)...)...)
			b.suppressed = 0
		})
	}
	b.suppressed += holds
	l.suppressed.Add(float64(holds))
}

func teamAttrs(s quota.Subject) []any {
	return []any{"scope", quota.ScopeName(s.Scope), "subject", s.Name}
}
