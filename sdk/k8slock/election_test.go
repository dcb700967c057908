package k8slock

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	coordination "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordinationclient "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// These tests run client-go's election loop in virtual time. Those of the contract also run it on client-go's own
// LeaseLock, as a control.

// participant is a replica's lock, with the faults of its client.
type participant struct {
	lock        resourcelock.Interface
	cut, heal   func()
	closeClient func()
}

func mortiseParticipants(t *testing.T) func(identity string) participant {
	server := mortisetest.NewServer(t)
	return func(identity string) participant {
		client := server.Client(identity)
		return participant{
			lock:        New(client, "leader", identity),
			cut:         func() { server.Partition(identity) },
			heal:        func() { server.Heal(identity) },
			closeClient: func() { _ = client.Close(t.Context()) },
		}
	}
}

func leaseParticipants(*testing.T) func(identity string) participant {
	store := &leaseStore{}
	return func(identity string) participant {
		client := &leaseClient{store: store}
		cut := func() { client.cut.Store(true) }
		lock := &resourcelock.LeaseLock{Client: client, LockConfig: resourcelock.ResourceLockConfig{Identity: identity}}
		return participant{lock: lock, cut: cut, heal: func() { client.cut.Store(false) }, closeClient: cut}
	}
}

// leaseStore stores one Lease with optimistic concurrency, as the API server does.
type leaseStore struct {
	mu      sync.Mutex
	lease   *coordination.Lease
	version int
}

type leaseClient struct {
	coordinationclient.LeaseInterface
	store *leaseStore
	cut   atomic.Bool
}

var errRefused = errors.New("connection refused")

func (c *leaseClient) Leases(string) coordinationclient.LeaseInterface { return c }

func (c *leaseClient) Get(_ context.Context, name string, _ metav1.GetOptions) (*coordination.Lease, error) {
	c.store.mu.Lock()
	defer c.store.mu.Unlock()
	switch {
	case c.cut.Load():
		return nil, errRefused
	case c.store.lease == nil:
		return nil, apierrors.NewNotFound(resource, name)
	}
	return c.store.lease.DeepCopy(), nil
}

func (c *leaseClient) Create(
	ctx context.Context, l *coordination.Lease, _ metav1.CreateOptions,
) (*coordination.Lease, error) {
	return c.Update(ctx, l, metav1.UpdateOptions{})
}

func (c *leaseClient) Update(
	_ context.Context, l *coordination.Lease, _ metav1.UpdateOptions,
) (*coordination.Lease, error) {
	s := c.store
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case c.cut.Load():
		return nil, errRefused
	case s.lease != nil && s.lease.ResourceVersion != l.ResourceVersion:
		return nil, apierrors.NewConflict(resource, l.Name, errors.New("stale version"))
	}
	s.version++
	s.lease = l.DeepCopy()
	s.lease.ResourceVersion = strconv.Itoa(s.version)
	return s.lease.DeepCopy(), nil
}

// loop is one run of the election.
type loop struct {
	cancel           context.CancelFunc
	started, stopped chan struct{}
}

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// runLoop starts an election. cfg needs no lock and no callbacks.
func runLoop(t *testing.T, lock resourcelock.Interface, cfg leaderelection.LeaderElectionConfig) *loop {
	ctx, cancel := context.WithCancel(t.Context())
	l, lead := &loop{cancel, make(chan struct{}), make(chan struct{})}, cfg.Callbacks.OnStartedLeading
	cfg.Lock = lock
	cfg.Callbacks.OnStoppedLeading = func() { close(l.stopped) }
	cfg.Callbacks.OnStartedLeading = func(ctx context.Context) {
		close(l.started)
		if lead != nil {
			lead(ctx)
		}
	}
	go leaderelection.RunOrDie(ctx, cfg)
	t.Cleanup(func() { <-l.stopped })
	return l
}

func (l *loop) awaitStart(t *testing.T, limit time.Duration) {
	t.Helper()
	select {
	case <-l.started:
	case <-time.After(limit):
		t.Fatalf("the replica did not lead within %v", limit)
	}
}

func timings(lease, renew, retry time.Duration) leaderelection.LeaderElectionConfig {
	return leaderelection.LeaderElectionConfig{
		LeaseDuration: lease * time.Second, RenewDeadline: renew * time.Second, RetryPeriod: retry * time.Second,
	}
}

// election has a leader and a standby.
type election struct {
	cfg             leaderelection.LeaderElectionConfig
	a, b            participant
	leader, standby *loop
}

// takeover bounds the time from the end of the leader's renewals to the start of its successor. A standby observes the
// last renewal late, and polls with jitter.
func (e *election) takeover() time.Duration {
	return sessionTTL(e.cfg.LeaseDuration) + 5*e.cfg.RetryPeriod
}

// forEachElection runs test with both kinds of lock, with several timings, and at two phases of the renewals.
func forEachElection(t *testing.T, releaseOnCancel bool, test func(*testing.T, *election)) {
	for kind, participants := range map[string]func(*testing.T) func(string) participant{
		"Lease": leaseParticipants, "Mortise": mortiseParticipants,
	} {
		for _, cfg := range []leaderelection.LeaderElectionConfig{
			timings(15, 10, 2), timings(40, 30, 2), timings(137, 107, 26),
		} {
			cfg.ReleaseOnCancel = releaseOnCancel
			t.Run(kind+"/"+cfg.LeaseDuration.String(), func(t *testing.T) {
				for phase := range 2 {
					synctest.Test(t, func(t *testing.T) {
						join := participants(t)
						e := &election{cfg: cfg, a: join("a"), b: join("b")}
						e.leader = runLoop(t, e.a.lock, cfg)
						e.leader.awaitStart(t, time.Second)
						e.standby = runLoop(t, e.b.lock, cfg)
						time.Sleep(cfg.LeaseDuration + time.Duration(phase)*4500*time.Millisecond)
						test(t, e)
					})
				}
			})
		}
	}
}

func TestLeaderOutlastsAShortOutage(t *testing.T) {
	forEachElection(t, false, func(t *testing.T, e *election) {
		e.a.cut()
		time.Sleep(e.cfg.RenewDeadline - e.cfg.RetryPeriod - time.Second)
		e.a.heal()
		time.Sleep(2 * e.takeover())
		if closed(e.leader.stopped) || closed(e.standby.started) {
			t.Error("the term has ended")
		}
	})
}

func TestTermsDoNotOverlap(t *testing.T) {
	for name, fault := range map[string]func(*election){
		"partition":     func(e *election) { e.a.cut() },
		"closed client": func(e *election) { go e.a.closeClient() },
	} {
		for _, release := range []bool{false, true} {
			t.Run(name+"/release="+strconv.FormatBool(release), func(t *testing.T) {
				forEachElection(t, release, func(t *testing.T, e *election) {
					fault(e)
					e.standby.awaitStart(t, e.takeover())
					if !closed(e.leader.stopped) {
						t.Error("two replicas lead")
					}
				})
			})
		}
	}
}

// Without ReleaseOnCancel, the leader's work may use the rest of the lease duration to stop.
func TestCancelledLeaderKeepsItsLease(t *testing.T) {
	forEachElection(t, false, func(t *testing.T, e *election) {
		start := time.Now()
		e.leader.cancel()
		<-e.leader.stopped
		go e.a.closeClient()
		e.standby.awaitStart(t, e.takeover())
		if time.Since(start) < e.cfg.LeaseDuration-e.cfg.RetryPeriod {
			t.Errorf("the standby led after %v", time.Since(start))
		}
	})
}

func TestReleaseOnCancel(t *testing.T) {
	forEachElection(t, true, func(t *testing.T, e *election) {
		e.leader.cancel()
		e.standby.awaitStart(t, 3*e.cfg.RetryPeriod)
	})
}

func TestReplicaLeadsAgainAfterALongOutage(t *testing.T) {
	forEachElection(t, false, func(t *testing.T, e *election) {
		e.standby.cancel()
		e.a.cut()
		<-e.leader.stopped
		e.a.heal()
		runLoop(t, e.a.lock, e.cfg).awaitStart(t, e.takeover())
	})
}

func TestReleaseOnCancelWaitsForLead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		join, cfg := mortiseParticipants(t), timings(15, 10, 2)
		a, b := join("a").lock.(*Lock), join("b").lock
		var finished atomic.Bool
		leading := cfg
		leading.ReleaseOnCancel = true
		leading.Callbacks.OnStartedLeading = a.Lead(func(ctx context.Context, _ *mortise.Grant) {
			<-ctx.Done()
			time.Sleep(8 * time.Second)
			finished.Store(true)
		})
		leader := runLoop(t, a, leading)
		leader.awaitStart(t, time.Second)
		standby := runLoop(t, b, cfg)
		synctest.Wait()
		leader.cancel()
		standby.awaitStart(t, time.Minute)
		if !finished.Load() {
			t.Error("the standby led while the work was running")
		}
	})
}

func TestLeadReadsTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := mortisetest.NewServer(t)
		lock, cfg := New(server.Client("a"), "leader", "a"), timings(15, 10, 2)
		cfg.Callbacks.OnStartedLeading = lock.Lead(func(ctx context.Context, _ *mortise.Grant) {
			server.Freeze("a")
			server.Thaw("a")
			if err := context.Cause(ctx); !errors.Is(err, mortise.ErrNotHeld) {
				t.Errorf("after a pause, the context's cause is %v", err)
			}
		})
		<-runLoop(t, lock, cfg).stopped
	})
}

func TestSessionTTLIsValid(t *testing.T) {
	if ttl := sessionTTL(maxLeaseDuration); ttl > mortise.MaxSessionTTL {
		t.Errorf("the longest lease duration needs a TTL of %v", ttl)
	}
}
