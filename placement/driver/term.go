package driver

import (
	"context"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/driver/controller"
	"github.com/mortise-lock/mortise/placement/driver/executor"
	"google.golang.org/grpc/status"
)

// Limits on the events and the PlanBalance results that are kept in memory for admins.
const (
	maxEvents = 200
	maxPlans  = 16
)

// leaderTerm is the placement driver's state while one controller is active. Driver.mu guards it.
type leaderTerm struct {
	d      *Driver
	ctl    *controller.Controller
	ctx    context.Context // canceled when the term ends
	cancel context.CancelFunc

	events []*placementv1.PlacementEvent
	plans  []savedPlan
}

// step runs the controller, starts the calls that it requests, and returns the maximum delay until the next step.
func (lt *leaderTerm) step(now time.Duration, m *placementv1.Map, round bool) time.Duration {
	out := lt.ctl.Step(now, unixMS(), m, round)
	for _, p := range out.Proposals {
		lt.spawn(executor.ResponseTimeout, func(ctx context.Context) { lt.propose(ctx, p) })
	}
	for _, node := range out.Poll {
		lt.spawn(controller.PollTimeout, func(ctx context.Context) { lt.poll(ctx, node) })
	}
	for _, e := range out.Events {
		lt.recordEvent(e.Shard, e.Operator, e.Text)
	}
	for _, e := range out.Effects {
		lt.spawn(executor.ResponseTimeout, func(ctx context.Context) { lt.execute(ctx, e) })
	}
	return out.Next - now
}

// spawn runs f in a new goroutine, without Driver.mu.
func (lt *leaderTerm) spawn(timeout time.Duration, f func(context.Context)) {
	lt.d.work.Go(func() {
		ctx, cancel := context.WithTimeout(lt.ctx, timeout)
		defer cancel()
		f(ctx)
	})
}

func (lt *leaderTerm) propose(ctx context.Context, p controller.Proposal) {
	text := p.Succeeded
	if _, err := lt.d.env.Propose(ctx, p.Command); err != nil {
		text = p.Failed + ": " + status.Convert(err).Message()
	}
	lt.d.mu.Lock()
	defer lt.d.mu.Unlock()
	lt.recordEvent(nil, 0, text)
}

func (lt *leaderTerm) poll(ctx context.Context, node uint64) {
	r, _ := lt.d.env.Load(ctx, node) // a node that does not respond counts as down
	lt.d.mu.Lock()
	defer lt.d.mu.Unlock()
	lt.ctl.PollDone(lt.d.env.Now(), node, r)
}

// execute makes an RPC or proposal that the executor requested, and passes the result to the controller.
func (lt *leaderTerm) execute(ctx context.Context, e executor.Effect) {
	r := executor.Response{ID: e.ID}
	var err error
	switch env := &lt.d.env; {
	case e.Propose != nil:
		_, err = env.Propose(ctx, e.Propose)
	case e.Transfer != nil:
		err = env.Transfer(ctx, e.Node, e.Transfer)
	case e.SetMembers != nil:
		r.Group, err = env.SetMembers(ctx, e.Node, e.SetMembers)
	case e.DriveMigration != nil:
		r.Migration, err = env.DriveMigration(ctx, e.Node, e.DriveMigration)
	}
	lt.d.mu.Lock()
	lt.ctl.EffectDone(r.WithError(err))
	lt.d.mu.Unlock()
	lt.d.Wake()
}

func unixMS() uint64 { return uint64(time.Now().UnixMilli()) }

// recordEvent logs an event and adds it to the history. shard may be nil and operator 0.
func (lt *leaderTerm) recordEvent(shard *uint32, operator uint64, text string) {
	if len(lt.events) >= maxEvents {
		lt.events = lt.events[1:]
	}
	lt.events = append(lt.events, &placementv1.PlacementEvent{
		UnixMs: unixMS(), Shard: shard, Operator: operator, Text: text,
	})
	args := make([]any, 0, 4)
	if shard != nil {
		args = append(args, "shard", *shard)
	}
	if operator != 0 {
		args = append(args, "operator", operator)
	}
	lt.d.env.Logger.Info("placement: "+text, args...)
}
