package sim

import "slices"

// singleFailures has the faults that P12 covers. Those that affect the most clients are listed several times.
var singleFailures = []Fault{
	FaultCrash, FaultCrashSilent, FaultCrashSilent, FaultLongPause, FaultSuspend, FaultGracefulRestart,
	FaultWorkerStall, FaultStutter,
	FaultGatewayCrash, FaultPausedGateway, FaultGatewayCut,
	FaultSlowDisk, FaultDiskStall, FaultFullDisk,
	FaultLinkCut, FaultLinkOneWay, FaultLinkSlow, FaultStalledConnection, FaultLargePackets,
	FaultPacketLoss, FaultPacketLoss, FaultPacketLoss, FaultStalledRaftStream,
	FaultPeriodicPauses, FaultFlappingLinks, FaultCrashLoop, FaultRepeatedDiskStall,
	FaultZone, FaultZone, FaultZone, FaultZone, FaultClusterPause, FaultClusterPause,
}

// scheduleSingle injects one of FaultMix.Single once the previous one no longer counts, and undoes it within two TTLs.
func (s *faultPhase) scheduleSingle() {
	w := s.w
	w.after(separation(defaultTTL)+w.upTo(second), func() {
		if w.faults.phase != s {
			return
		}
		before := len(s.undo)
		kind := pick(w, s.mix.Single)
		w.progress.countSurvivors(kind)
		w.faults.inject(kind)
		repairs := slices.Clone(s.undo[before:])
		w.after(w.between(defaultTTL/2, 2*defaultTTL), func() {
			for _, r := range repairs {
				r.run()
			}
			s.scheduleSingle()
		})
	})
}

// loseZone silences the nodes and gateways of a zone.
func (in *injector) loseZone(faultArgs) bool {
	if in.w.cfg.Zones == 0 {
		return false
	}
	in.undoAfter(in.lastingDuration(), in.w.CutZone(in.w.rng.IntN(in.w.cfg.Zones)))
	return true
}

// pauseCluster pauses all nodes for as long as P12 allows.
func (in *injector) pauseCluster(faultArgs) bool {
	in.w.PauseAll(defaultTTL / 3)
	return true
}
