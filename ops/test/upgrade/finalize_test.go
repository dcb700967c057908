//go:build system

package upgrade

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// gatedFeature is a feature that needs a higher cluster version than the last release has.
type gatedFeature struct {
	name string
	// use tries the feature at the gateway c.GRPC, and returns nil only if it has taken effect. It is called at every
	// step of an upgrade, where a command that passes the gate would stop the released nodes. If it changes a setting
	// or a pin, it must update c.past.Map.
	use func(c *testCluster) error
	// refusal is part of the error of use while all servers run this build and the upgrade is not finalized.
	refusal string
}

var gatedFeatures = []gatedFeature{
	{"tokens that follow the clock", checkTokensFollowClock, "the token has risen by only"},
	{"the value of a reservation", checkReservationValue, "lacks its value"},
	{"take-over", checkTakeOver, "needs a newer cluster version"},
}

// gatedLock is free except during withReservation.
const gatedLock = "gated"

// withReservation calls check with a new reservation that was given a value, and frees the lock afterwards.
func (c *testCluster) withReservation(check func(e *era, r *lockv1.Reservation) error) error {
	e, locks := c.past.Eras[0], c.locksAt(c.GRPC)
	session := mustCall(c, locks.OpenSession, e, &lockv1.OpenSessionRequest{Client: "pipeline"}).SessionId
	mustCall(c, locks.Acquire, e,
		&lockv1.AcquireRequest{SessionId: session, Seq: 1, Name: e.lock(gatedLock), Options: reserving})
	mustCall(c, locks.CloseSession, e, &lockv1.CloseSessionRequest{SessionId: session})
	defer c.admin("lock release --force --reason test --yes %s", e.lock(gatedLock))
	return check(e, c.describe(e, gatedLock).Reservation)
}

func checkReservationValue(c *testCluster) error {
	return c.withReservation(func(_ *era, r *lockv1.Reservation) error {
		if r.GetValue() != reserving.Value {
			return fmt.Errorf("the reservation lacks its value: %v", r)
		}
		return nil
	})
}

func checkTakeOver(c *testCluster) error {
	return c.withReservation(func(e *era, old *lockv1.Reservation) error {
		q := &lockv1.TakeOverRequest{Name: e.lock(gatedLock), Token: old.GetToken(), ReservationKey: 8, MinHoldMs: day,
			Client: "on-call", Reason: "test"}
		admin := lockv1.NewLockServiceClient(c.Dial(c.GRPC))
		r, err := admin.TakeOver(e2e.Within(c.T, patience), q, grpc.WaitForReady(true))
		want := cmp.Or(r.GetReservation(), old).GetHandle()
		if got := c.describe(e, gatedLock).Reservation; got.GetHandle() != want {
			c.T.Fatalf("a take-over with the error %v left %v, want %s", err, got, want)
		}
		if status.Code(err) == codes.InvalidArgument {
			c.T.Fatalf("a take-over failed with %v, want UNIMPLEMENTED", err)
		}
		return err
	})
}

// checkTokensFollowClock takes a lock twice. In between, the token clock rises by about 2^18.
func checkTokensFollowClock(c *testCluster) error {
	e, locks := c.past.Eras[0], c.locksAt(c.GRPC)
	session := mustCall(c, locks.OpenSession, e, &lockv1.OpenSessionRequest{Client: "clock"}).SessionId
	defer mustCall(c, locks.CloseSession, e, &lockv1.CloseSessionRequest{SessionId: session})
	grant := func(seq uint64) uint64 {
		q := &lockv1.AcquireRequest{SessionId: session, Seq: seq, Name: e.lock("clock"), Mode: lockv1.Mode_MODE_SHARED}
		return mustCall(c, locks.Acquire, e, q).Token
	}
	first := grant(1)
	e2e.Pause(c.T.Context(), 300*time.Millisecond)
	if rise := grant(2) - first; rise < 1<<17 {
		return fmt.Errorf("the token has risen by only %d", rise)
	}
	return nil
}

func (c *testCluster) checkFeaturesOff() {
	c.T.Helper()
	mixed := slices.ContainsFunc(c.Servers, func(s *cluster.Server) bool { return s.Binary != cluster.Binary })
	for _, f := range gatedFeatures {
		if err := f.use(c); err == nil || !mixed && !strings.Contains(err.Error(), f.refusal) {
			c.T.Fatalf("%s before the finalization: got %v, want %q", f.name, err, f.refusal)
		}
	}
}

// finalize finalizes the upgrade, and checks that this turns the gated features on.
func (c *testCluster) finalize() {
	c.T.Helper()
	if version := placement.VersionOf(c.latestMap()); version < placement.MaxClusterVersion {
		if version <= releasedVersion {
			c.checkFeaturesOff()
		}
		c.must(e2e.WantText(c.admin("cluster upgrade finalize --yes"),
			fmt.Sprint("the cluster version is now ", placement.MaxClusterVersion)))
	}
	for _, f := range gatedFeatures {
		c.eventually(f.name+" after the finalization", func() error { return f.use(c) })
	}
}

// refusesFinalize checks that both the CLI and the server refuse to finalize, and name the cause.
func (c *testCluster) refusesFinalize(cause string) {
	c.T.Helper()
	c.awaitOutput("cluster upgrade status", cause)
	_, cliErr := c.tryAdmin("cluster upgrade finalize --yes")
	_, rpcErr := c.Placement().FinalizeUpgrade(e2e.Within(c.T, patience),
		&placementv1.FinalizeUpgradeRequest{Version: placement.MaxClusterVersion, Actor: "test"},
		grpc.WaitForReady(true))
	for _, err := range []error{cliErr, rpcErr} {
		c.must(e2e.WantText(fmt.Sprint(err), cause))
	}
}

// refusesBuild starts a stopped server with the released binary, which must exit with an explanation.
func (c *testCluster) refusesBuild(released string, s *cluster.Server) {
	c.T.Helper()
	var logged []byte
	if s.Proc != nil {
		logged = e2e.Must(os.ReadFile(s.Proc.Log))(c.T)
	}
	s.Binary = released
	c.Launch(s)
	s.Binary = cluster.Binary
	code := s.Proc.Wait(c.T, patience)
	log := string(e2e.Must(os.ReadFile(s.Proc.Log))(c.T)[len(logged):])
	cause := fmt.Sprint("is at cluster version ", placement.MaxClusterVersion)
	explained := strings.Contains(log, fmt.Sprint(cause, ", but this build supports only up to ", releasedVersion))
	if code == 0 || !explained || strings.Contains(log, "node started") || strings.Contains(log, "panic") {
		c.T.Fatalf("%s with the released build: exit status %d:\n%s", s.Name, code, log)
	}
	c.awaitOutput("cluster diagnose", s.Name+" [^,]*"+cause)
}
