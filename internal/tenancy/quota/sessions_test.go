package quota

import (
	"fmt"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const testTTL = time.Minute

func testSession(digest uint64) Session {
	return Session{Client: "c", Digest: digest, TTL: testTTL}
}

// open reports whether the gateway admits the session, and opens it if so.
func (c *cluster) open(gateway int, s Session) bool {
	if c.admit(gateway, Request{Kind: Open, Client: s.Client}) != "" {
		return false
	}
	c.meters[gateway].SessionOpened(c.now, s)
	return true
}

// expectSessions checks the count of client c in the usage report.
func (c *cluster) expectSessions(t *testing.T, when string, want uint64) {
	t.Helper()
	rows := c.meters[0].Table().Busiest(&placementv1.GetUsageRequest{Scope: Client, Subject: "c"}, nil).Usage
	AddCounts(rows, []*nodev1.SyncUsageResponse{c.ledger.Sync(c.now, CountsQuery(Client, rows))})
	if got := rows[0].GetSessions(); got != want {
		t.Errorf("%s: %d sessions, want %d", when, got, want)
	}
}

func (c *cluster) expectIdle(t *testing.T) {
	t.Helper()
	n := len(c.ledger.accounts) + c.ledger.sessions.live + c.ledger.sessions.closed
	for _, m := range c.meters {
		n += m.Accounts() + m.sessions
	}
	if n != 0 {
		t.Errorf("%d accounts and sessions remain", n)
	}
}

func TestOneGatewayLimitsSessionsAtOnce(t *testing.T) {
	for _, pause := range []time.Duration{0, 200 * time.Millisecond, 2 * time.Second} {
		for _, ledgerDown := range []bool{false, true} {
			c := newCluster(t, 1, "CLIENT c sessions:2")
			c.ledgerDown = ledgerDown
			m := c.meters[0]
			c.open(0, testSession(0))
			for i := uint64(1); i < 20; i++ {
				if !c.open(0, testSession(i)) {
					t.Fatalf("pause %v, ledger down %t: session %d was rejected", pause, ledgerDown, i)
				}
				c.run(pause, nil)
				// Neither a repeated close, nor a late call, nor the close of an expired session changes the count.
				if i > 1 {
					m.SessionUsed(c.now, testSession(i-2))
					m.SessionClosed(c.now, testSession(i-2))
				}
				m.SessionClosed(c.now, testSession(100+i))
				if c.open(0, testSession(200)) {
					t.Fatalf("pause %v, ledger down %t: admitted a third session after %d", pause, ledgerDown, i)
				}
				m.SessionClosed(c.now, testSession(i-1))
			}
			c.ledgerDown = false
			c.run(time.Second, nil)
			c.expectSessions(t, "at the end", 1)
		}
	}
}

func TestSessionCountsOnceUntilItsTTLHasPassed(t *testing.T) {
	c := newCluster(t, 3, "CLIENT c sessions:2")
	c.open(0, testSession(1))
	c.run(time.Second, nil)
	for i := range 100 {
		c.meters[i%3].SessionUsed(c.now, testSession(1))
		c.run(time.Second, nil)
		c.expectSessions(t, "while in use", 1)
	}
	c.meters[1].SessionOpened(c.now, Session{Client: "c", Digest: 3, TTL: testTTL + reportLifetime})
	c.run(testTTL-time.Second-time.Millisecond, nil)
	c.expectSessions(t, "just within the TTL of the last call", 2)
	if c.open(2, testSession(2)) {
		t.Error("admitted a third session")
	}
	c.run(time.Second, nil)
	c.expectSessions(t, "after the TTL", 1)
	if !c.open(2, testSession(2)) {
		t.Error("an expired session still counts")
	}
	c.meters[0].SessionUsed(c.now, testSession(1))
	c.run(time.Second, nil)
	c.expectSessions(t, "after another call of the expired session", 3)
	c.run(testTTL+2*reportLifetime, nil)
	c.expectIdle(t)
}

func TestShortTTLCountsWithoutGaps(t *testing.T) {
	c, s := newCluster(t, 1, "CLIENT c sessions:1"), Session{Client: "c", Digest: 1, TTL: time.Second}
	c.open(0, s)
	c.run(time.Minute, func() {
		if c.now%(333*time.Millisecond) == 0 {
			c.meters[0].SessionUsed(c.now, s)
		}
		if c.open(0, testSession(2)) {
			t.Fatalf("at %v: admitted a second session", c.now)
		}
	})
}

func TestCloseAtAnotherGatewayWinsOverEarlierCalls(t *testing.T) {
	c := newCluster(t, 2, "CLIENT c sessions:1")
	c.open(0, testSession(1))
	c.run(time.Second, nil)
	c.meters[0].SessionUsed(c.now, testSession(1)) // reported after the close
	c.meters[1].SessionClosed(c.now, testSession(1))
	c.run(time.Second, nil)
	for range 30 {
		if limit := c.admit(0, Request{Kind: Open, Client: "c"}); limit != "" {
			t.Fatalf("at %v: %s", c.now, limit)
		}
		c.run(time.Second, nil)
	}
}

func TestLedgerRecoversBusySessionFromFewReports(t *testing.T) {
	c := newCluster(t, 1, "CLIENT c sessions:5")
	use := func() { c.meters[0].SessionUsed(c.now, testSession(1)) }
	c.open(0, testSession(1))
	c.open(0, testSession(2))
	c.run(testTTL/2, use)
	if most := 3 + int(testTTL/2/maxReportDelay); c.sessionReports > most {
		t.Errorf("%d reports, want at most %d", c.sessionReports, most)
	}
	c.ledger = NewLedger(c.now)
	c.run(maxReportDelay+SyncInterval, use)
	c.expectSessions(t, "after a restart", 1)
}

// One ledger that has restarted, or has missed a close, does not change the count.
func TestSessionCountIsMedianOfLedgers(t *testing.T) {
	for _, tc := range []struct {
		ledgers []uint64
		want    uint64
	}{{[]uint64{3, 0, 3}, 3}, {[]uint64{4, 3, 3}, 3}, {[]uint64{4, 3}, 3}, {[]uint64{3}, 3}} {
		var responses []*nodev1.SyncUsageResponse
		for _, n := range tc.ledgers {
			responses = append(responses,
				&nodev1.SyncUsageResponse{Accounts: []*nodev1.AccountTotal{{Sessions: &n}}},
				&nodev1.SyncUsageResponse{Accounts: []*nodev1.AccountTotal{{}}}) // from a node that is no ledger
		}
		if got := combine(responses, 0).GetSessions(); got != tc.want {
			t.Errorf("%v: got %d, want %d", tc.ledgers, got, tc.want)
		}
	}
}

func TestSessionsAreResentUntilLedgerResponds(t *testing.T) {
	c := newCluster(t, 1, "CLIENT c sessions:1 holds:1")
	c.open(0, testSession(1))
	q := c.meters[0].Report(c.now)[0]
	c.meters[0].Sync(q, []*nodev1.SyncUsageResponse{c.ledger.Sync(c.now, WithoutSessions(q))}, true)
	c.expectSessions(t, "at a node that is no ledger", 0)
	if c.open(0, testSession(2)) {
		t.Error("admitted a second session")
	}
	c.run(time.Second, nil)
	c.expectSessions(t, "after the next report", 1)
}

func TestOnlyLimitedSessionsAreTracked(t *testing.T) {
	c := newCluster(t, 1, "CLIENT c sessions:1", "CLIENT d rate:100")
	c.open(0, testSession(1))
	c.open(0, Session{Client: "d", Digest: 2, TTL: testTTL})
	if n := c.meters[0].sessions; n != 1 {
		t.Errorf("%d sessions are tracked, want 1", n)
	}
	c.meters[0].SetTable(NewTable(parse(t, "CLIENT c rate:100")))
	c.run(2*reportLifetime, nil)
	c.expectIdle(t)
}

func TestSessionsAreBounded(t *testing.T) {
	c := newCluster(t, 1, "CLIENT * sessions:1")
	m, digest := c.meters[0], uint64(0)
	// Map order decides which client fills a report, and a report of c adds nothing once c is at its own bound.
	const rounds = 2 * maxLedgerSessions / maxReportSessions
	for round := 0; round < rounds || round < 2*rounds && c.ledger.sessions.live < maxLedgerSessions; round++ {
		for _, name := range []string{"c", fmt.Sprint(round)} {
			for range maxReportSessions {
				digest++
				m.SessionUsed(c.now, Session{Client: name, Digest: digest, TTL: testTTL})
			}
		}
		tracked := m.sessions
		c.now, c.sessionReports = c.now+SyncInterval, 0
		c.sync(m)
		if tracked > maxMeterSessions || c.sessionReports > maxReportSessions {
			t.Fatalf("the meter has %d sessions and reports %d", tracked, c.sessionReports)
		}
	}
	if n := c.ledger.sessions.live; n != maxLedgerSessions {
		t.Errorf("the ledger has %d sessions, want %d", n, maxLedgerSessions)
	}
	for s, a := range c.ledger.accounts {
		if n := len(a.sessions.live.byDigest); n > maxClientSessions {
			t.Errorf("client %s has %d sessions", s.Name, n)
		}
	}
	for range 3 {
		c.now += testTTL
		c.sync(m)
	}
	c.expectIdle(t)
}

// Sessions that were closed, here or elsewhere, must not take the room of those that count.
func TestShortSessionsDoNotLiftLimit(t *testing.T) {
	c := newCluster(t, 2, "CLIENT c sessions:1")
	for digest := range uint64(2 * maxClientSessions) {
		c.meters[0].SessionUsed(c.now, testSession(digest))
		c.meters[1].SessionClosed(c.now, testSession(digest))
		if digest%2048 == 2047 {
			c.run(SyncInterval, nil)
		}
	}
	c.run(SyncInterval, nil)
	c.expectSessions(t, "after all were closed", 0)
	if !c.open(0, testSession(1<<32)) || c.open(0, testSession(1<<33)) {
		t.Error("want exactly one session to be admitted")
	}
	c.run(SyncInterval, nil)
	c.expectSessions(t, "after another was opened", 1)
}
