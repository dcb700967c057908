package peerwatch

import (
	"cmp"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

const (
	// pressureTrimInterval is the time between two trims of a node under pressure.
	pressureTrimInterval = 200 * time.Millisecond
	// trimInterval is the time between two trims of a node that is near its limit, but not under pressure.
	trimInterval = 10 * time.Second
	// maxNamedClients bounds MemoryStatus.largest_clients.
	maxNamedClients = 5
)

// watchMemory passes each measurement of pressure to the workers at once. It waits for no timer, because a client that
// leaks locks keeps growing until it is rejected, and at the critical level every client is rejected.
func (w *Watch) watchMemory(workers *workerpool.Pool) {
	for await.Receive(w.Proc.Ctx, w.Proc.Config.MemoryMeasured) {
		w.checkMemory(workers)
		w.publish(workers)
	}
}

// checkMemory finds the clients to reject under memory pressure.
func (w *Watch) checkMemory(workers *workerpool.Pool) {
	own := w.Proc.Config.Memory()
	if own.GetPressure() == 0 {
		w.shortage.Store(nil)
		return
	}
	bytes := map[shard.Account]int64{}
	for _, l := range workers.Loops {
		l.Call(func(w *worker.Worker) { w.AddBytes(bytes) })
	}
	w.shortage.Store(&nodev1.MemoryShortage{
		Accounts: worker.LargestAccounts(bytes, own.FreeBytes),
		Critical: own.Pressure == placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL,
	})
}

// trimUnderPressure trims the state machines, which otherwise keep the memory of released locks for reuse, so that the
// pressure ends with its cause.
func (w *Watch) trimUnderPressure(workers *workerpool.Pool) {
	if w.Proc.Config.Memory().GetPressure() != 0 {
		trim(workers)
	}
}

// trimNearLimit lets the warning about memory end with its cause too.
func (w *Watch) trimNearLimit(workers *workerpool.Pool) {
	if w.Proc.Config.Memory().GetNearLimit() {
		trim(workers)
	}
}

func trim(workers *workerpool.Pool) {
	for _, l := range workers.Loops {
		l.Call((*worker.Worker).Trim)
	}
}

// memoryStatus returns the process's memory use, with the names of the clients that are rejected because of it.
func (w *Watch) memoryStatus() *placementv1.MemoryStatus {
	s := proto.CloneOf(w.Proc.Config.Memory())
	if s.GetPressure() == 0 {
		return s
	}
	account := func(identity string) string { return shard.Account{Owner: shard.OwnerOf(identity)}.String() }
	names := map[string]string{account(policy.SuperuserName): policy.SuperuserName}
	for _, id := range w.Maps.Get().GetSettings().GetPolicy().GetIdentities() {
		names[account(id.Name)] = id.Name
	}
	accounts := w.shortage.Load().GetAccounts()
	for _, a := range accounts[:min(len(accounts), maxNamedClients)] {
		s.LargestClients = append(s.LargestClients, cmp.Or(names[a], a))
	}
	return s
}
