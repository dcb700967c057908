package sim

// Fault is a kind of fault.
type Fault uint8

// Kinds of faults; faultTable maps each to its implementation. Swarm selects ranges of these values, so
// reordering them changes every seed.
const (
	FaultCrash Fault = iota
	FaultCrashInStep
	FaultCrashSilent
	FaultPowerLoss
	FaultPause
	FaultLongPause
	FaultSuspend
	FaultPausedClient
	FaultSuspendedClient
	FaultPausedGateway
	FaultPartition
	FaultOneWay
	FaultClientCut
	FaultGatewayCut
	FaultSlowLink
	FaultStreamBreak
	FaultRaftDrop
	FaultRaftDup
	FaultSlowDisk
	FaultDiskStall
	FaultSyncFails
	FaultLowDisk
	FaultFullDisk
	FaultCorruptDisk
	FaultCorruptSnapshot
	FaultWipe
	FaultGatewayCrash
	FaultClientCrash
	FaultWallClock
	FaultTransfer
	FaultGracefulRestart
	FaultLeaderChangeAtExpiry
	FaultIsolatedLeader
	FaultInheritedExpiry
	FaultSwingVoter
	FaultIsolatedHolder
	FaultTransferThenCrash
	FaultLateAcquire
	FaultMapChange
	FaultMoveReplica
	FaultDrainNode
	FaultDecommission
	FaultJoin
	FaultReplaceNode
	FaultPausedBalance
	FaultLostCall
	FaultSplit
	FaultMerge
	FaultIsolate
	FaultCancelMigration
	FaultLostStep
	FaultDuringFreeze
	FaultRegionCut
	FaultRegionOneWay
	FaultNoMetaQuorum
	FaultLossyWAN
	FaultPin
	FaultPinFailover
	FaultNewRegion
	FaultMigratedWaiterExpiry
	FaultIdleAcquire
	FaultLinkCut
	FaultLinkOneWay
	FaultLinkSlow
	FaultBridgedPartition
	FaultStalledConnection
	FaultLargePackets
	FaultGatewayZone
	FaultDividedShards
	FaultLinkInMigration
	FaultWorkerStall
	FaultPartialRevocation
	FaultQuorumLoss
	FaultRegionLoss
	FaultRejoin
	FaultHolderDeath
	FaultStutter
	FaultOutage
	FaultZone
	FaultClusterPause
	FaultRegionOutage
	FaultReplaceHost
	FaultPacketLoss
	FaultLossyRegion
	FaultStalledRaftStream
	FaultPeriodicPauses
	FaultFlappingLinks
	FaultCrashLoop
	FaultRepeatedLeaderCrash
	FaultRepeatedDiskStall
	FaultCommonCause
	FaultWrongClock
	FaultRestore
	numFaults

	// numBasicFaults is the number of kinds from which Swarm draws at random. It enables the others explicitly.
	numBasicFaults = FaultRegionCut
)

func (f Fault) String() string { return faultTable[f].name }

// precondition is a requirement without which a fault is skipped.
type precondition uint8

const (
	needsNothing precondition = iota
	needsDriver               // the placement driver is enabled
	needsMember               // like needsDriver, and the target node has joined and is not permanently down
	needsRegions              // the cluster has several regions
)

// faultArgs are the random parameters of one injection. A fault uses those that apply to it.
type faultArgs struct {
	kind     Fault
	node     *node
	region   int // set only with needsRegions
	duration Time
}

// faultTable defines every kind of fault.
var faultTable = [numFaults]struct {
	name  string
	needs precondition
	// inject returns true if the caller should count and record the fault. It returns false if the fault is not
	// possible now or counts itself. It is nil for the faults whose rates are configured separately.
	inject func(*injector, faultArgs) bool
}{
	FaultCrash:                {"crash", needsNothing, (*injector).crashNode},
	FaultCrashInStep:          {"crash within a step", needsNothing, (*injector).crashInStep},
	FaultCrashSilent:          {"host crash", needsNothing, (*injector).crashNode},
	FaultPowerLoss:            {"power loss", needsNothing, (*injector).powerLoss},
	FaultPause:                {"short pause", needsNothing, (*injector).pauseNode},
	FaultLongPause:            {"long pause", needsNothing, (*injector).pauseNode},
	FaultSuspend:              {"host suspend", needsNothing, (*injector).pauseNode},
	FaultPausedClient:         {"client pause", needsNothing, (*injector).pauseClient},
	FaultSuspendedClient:      {"client suspend", needsNothing, (*injector).pauseClient},
	FaultPausedGateway:        {"gateway pause", needsNothing, (*injector).pauseGateway},
	FaultPartition:            {"partition", needsNothing, (*injector).partition},
	FaultOneWay:               {"one-way partition", needsNothing, (*injector).partitionOneWay},
	FaultClientCut:            {"client partition", needsNothing, (*injector).isolateProcess},
	FaultGatewayCut:           {"gateway partition", needsNothing, (*injector).isolateProcess},
	FaultSlowLink:             {"slow link", needsNothing, (*injector).slowLink},
	FaultStreamBreak:          {"broken stream", needsNothing, (*injector).breakStream},
	FaultRaftDrop:             {"dropped raft frame", needsNothing, nil},
	FaultRaftDup:              {"duplicated raft frame", needsNothing, nil},
	FaultSlowDisk:             {"slow disk", needsNothing, (*injector).slowDisk},
	FaultDiskStall:            {"disk stall", needsNothing, (*injector).stallDisk},
	FaultSyncFails:            {"failed sync", needsNothing, (*injector).failSync},
	FaultLowDisk:              {"disk nearly full", needsNothing, (*injector).lowDiskSpace},
	FaultFullDisk:             {"disk full", needsNothing, (*injector).fillDisk},
	FaultCorruptDisk:          {"corrupt disk", needsNothing, (*injector).corruptDisk},
	FaultCorruptSnapshot:      {"corrupt snapshot transfer", needsNothing, nil},
	FaultWipe:                 {"wiped disk", needsNothing, (*injector).wipeDisk},
	FaultGatewayCrash:         {"gateway crash", needsNothing, (*injector).crashGateway},
	FaultClientCrash:          {"client crash", needsNothing, (*injector).crashClient},
	FaultWallClock:            {"wall clock jump", needsNothing, (*injector).jumpWallClock},
	FaultTransfer:             {"leadership transfer", needsNothing, (*injector).transferLeadership},
	FaultGracefulRestart:      {"graceful restart", needsNothing, (*injector).restartGracefully},
	FaultLeaderChangeAtExpiry: {"leader change at lease expiry", needsNothing, (*injector).leaderChangeAtExpiry},
	FaultIsolatedLeader:       {"leader partitioned with clients", needsNothing, (*injector).isolateLeader},
	FaultInheritedExpiry:      {"inherited expiry", needsNothing, (*injector).inheritExpiry},
	FaultSwingVoter:           {"swing voter crash", needsNothing, (*injector).crashSwingVoter},
	FaultIsolatedHolder:       {"holder partitioned with its leader", needsNothing, (*injector).isolateHolder},
	FaultTransferThenCrash:    {"leader crash after a lease checkpoint", needsNothing, (*injector).transferThenCrash},
	FaultLateAcquire:          {"acquire delayed past its cancel", needsNothing, (*injector).lateAcquire},
	FaultMapChange:            {"map change", needsNothing, (*injector).changeMap},
	FaultMoveReplica:          {"manual replica move", needsMember, (*injector).moveReplica},
	FaultDrainNode:            {"node drain", needsMember, (*injector).drainNode},
	FaultDecommission:         {"node decommission", needsMember, (*injector).decommissionNode},
	FaultJoin:                 {"node join", needsMember, (*injector).joinNode},
	FaultReplaceNode:          {"node replacement", needsMember, (*injector).replaceNode},
	FaultPausedBalance:        {"balancer pause", needsMember, (*injector).pauseBalancer},
	FaultLostCall:             {"lost or delayed driver RPC", needsNothing, nil},
	FaultSplit:                {"shard split", needsDriver, (*injector).startMigration},
	FaultMerge:                {"shard merge", needsDriver, (*injector).startMigration},
	FaultIsolate:              {"lock isolation", needsDriver, (*injector).startMigration},
	FaultCancelMigration:      {"cancelled migration", needsDriver, (*injector).cancelMigration},
	FaultLostStep:             {"lost, delayed or duplicated migration step", needsNothing, nil},
	FaultDuringFreeze:         {"fault while a span is frozen", needsNothing, (*injector).disruptMigration},
	FaultRegionCut:            {"region partition", needsRegions, (*injector).partitionRegion},
	FaultRegionOneWay:         {"one-way region partition", needsRegions, (*injector).partitionRegionOneWay},
	FaultNoMetaQuorum:         {"region partition without meta quorum", needsRegions, (*injector).breakMetaQuorum},
	FaultLossyWAN:             {"lossy inter-region link", needsRegions, (*injector).degradeWAN},
	FaultPin:                  {"region pin change", needsRegions, (*injector).changePin},
	FaultPinFailover: {
		"driver failover after a region pin change", needsRegions, (*injector).changePinAndFailOver,
	},
	FaultNewRegion:            {"new region", needsRegions, (*injector).addRegion},
	FaultMigratedWaiterExpiry: {"source expiry of a migrated waiter", needsDriver, (*injector).expireMigratedWaiter},
	FaultIdleAcquire:          {"acquire in an idle registration", needsNothing, (*injector).idleAcquire},
	FaultLinkCut:              {"lasting link cut", needsNothing, (*injector).failLink},
	FaultLinkOneWay:           {"lasting one-way link cut", needsNothing, (*injector).failLink},
	FaultLinkSlow:             {"lasting link delay", needsNothing, (*injector).failLink},
	FaultBridgedPartition:     {"lasting partition with a bridging gateway", needsNothing, (*injector).bridgePartition},
	FaultStalledConnection:    {"lasting stall of one connection", needsNothing, (*injector).stallConnection},
	FaultLargePackets:         {"lasting loss of large packets", needsNothing, (*injector).dropLargePackets},
	FaultGatewayZone:          {"lasting loss of a zone of gateways", needsNothing, (*injector).loseGatewayZone},
	FaultDividedShards:        {"lasting partition that divides the shards", needsNothing, (*injector).divideShards},
	FaultLinkInMigration:      {"lasting link fault at a migration step", needsDriver, (*injector).failLinkInMigration},
	FaultWorkerStall:          {"worker stall", needsNothing, (*injector).stallWorker},
	FaultPartialRevocation:    {"migration after a partial revocation", needsDriver, (*injector).revokePartially},
	FaultQuorumLoss:           {"disaster: quorum loss", needsDriver, (*injector).loseQuorum},
	FaultRegionLoss:           {"disaster: region loss", needsRegions, (*injector).loseRegion},
	FaultReplaceHost:          {"unattended replacement of a host", needsMember, (*injector).replaceHost},
	FaultRejoin:               {"rejoin after a wiped disk", needsMember, (*injector).rejoinNode},
	FaultHolderDeath:          {"death of a holder", needsNothing, nil},
	FaultStutter:              {"lasting series of pauses", needsNothing, (*injector).stutterNode},
	FaultOutage:               {"outage", needsNothing, (*injector).outage},
	FaultZone:                 {"lasting loss of a zone", needsNothing, (*injector).loseZone},
	FaultClusterPause:         {"pause of all nodes", needsNothing, (*injector).pauseCluster},
	FaultRegionOutage:         {"outage of a region", needsRegions, (*injector).failRegion},
	FaultPacketLoss:           {"partial: packet loss", needsNothing, (*injector).losePackets},
	FaultLossyRegion:          {"partial: packet loss of a region", needsRegions, (*injector).losePackets},
	FaultStalledRaftStream:    {"partial: stall of one Raft stream", needsNothing, (*injector).stallRaftStream},
	FaultPeriodicPauses:       {"recurring pauses", needsNothing, (*injector).pausePeriodically},
	FaultFlappingLinks:        {"recurring link cuts", needsNothing, (*injector).flapLinks},
	FaultCrashLoop:            {"recurring crashes of a node", needsNothing, (*injector).crashRepeatedly},
	FaultRepeatedLeaderCrash:  {"recurring crashes of a leader", needsNothing, (*injector).crashRepeatedly},
	FaultRepeatedDiskStall:    {"recurring disk stalls", needsNothing, (*injector).stallDiskRepeatedly},
	FaultCommonCause:          {"one cause on all nodes", needsNothing, (*injector).impairAll},
	FaultWrongClock:           {"clock that is wrong by years", needsNothing, nil},
	FaultRestore:              {"restore of all volumes", needsNothing, nil},
}
