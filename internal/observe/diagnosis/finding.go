package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// State is the input of Findings. Only Now and Cluster are required.
type State struct {
	Now     time.Time
	Cluster *placementv1.ClusterStatusResponse
	Loads   *placementv1.LoadsResponse
	Pins    *placementv1.ListPinsResponse
	Clients *placementv1.GetUsageResponse
	Waits   *Graph
	// Placement is the status of the placement driver.
	Placement *placementv1.PlacementStatusResponse
	// Unchecked names the subjects whose input is missing or incomplete, such as "deadlocks".
	Unchecked []string

	all    []node // cached by nodes
	faults []edge // cached by edges
}

// Kind classifies a finding. Its value is the anchor of the finding's entry in the runbook.
type Kind string

// The kinds of findings.
const (
	NodeDown            Kind = "node-down"
	NodeFrozen          Kind = "node-frozen"
	NodeSlow            Kind = "node-slow"
	NodeUnreachable     Kind = "node-unreachable"
	ZoneDown            Kind = "zone-down"
	ZonesIncomplete     Kind = "zones-incomplete"
	RegionDown          Kind = "region-down"
	CutOff              Kind = "cut-off"
	LinkDown            Kind = "link-down"
	OneWayBlock         Kind = "one-way-block"
	PortBlocked         Kind = "port-blocked"
	GossipBlocked       Kind = "gossip-blocked"
	SlowLink            Kind = "slow-link"
	GatewayDown         Kind = "gateway-down"
	GatewayIsolated     Kind = "gateway-isolated"
	WrongClusterKey     Kind = "wrong-cluster-key"
	JoinRefused         Kind = "join-refused"
	ForeignNode         Kind = "foreign-node"
	ClockSkew           Kind = "clock-skew"
	CertificateExpired  Kind = "certificate-expired"
	CertificateRejected Kind = "certificate-rejected"
	ReloadFailed        Kind = "reload-failed"
	WritesFailing       Kind = "writes-failing"
	RequestsFailing     Kind = "requests-failing"
	OperationStuck      Kind = "operation-stuck"
	NodeExited          Kind = "node-exited"
	DataLost            Kind = "data-lost"
	Quarantined         Kind = "quarantined"
	DiskFull            Kind = "disk-full"
	MemoryLow           Kind = "memory-low"
	NodeStopping        Kind = "node-stopping"
	NodeNotReady        Kind = "node-not-ready"
	ShardUnavailable    Kind = "shard-unavailable"
	NoFaultTolerance    Kind = "no-fault-tolerance"
	SurvivalGoalUnmet   Kind = "survival-goal-unmet"
	ShardDegraded       Kind = "shard-degraded"
	FrequentElections   Kind = "frequent-elections"
	SlowDisk            Kind = "slow-disk"
	CertificateExpiring Kind = "certificate-expiring"
	ResourceFull        Kind = "resource-full"
	SessionLimit        Kind = "session-limit"
	Deadlocked          Kind = "deadlock"
	HotName             Kind = "hot-name"
	ClientThrottled     Kind = "client-throttled"
	WrongHomeRegion     Kind = "wrong-home-region"
	VersionSkew         Kind = "version-skew"
	BalancerPaused      Kind = "balancer-paused"
)

// Severity is the urgency of a finding.
type Severity int

const (
	// Critical means that locks are unavailable, or will be soon.
	Critical Severity = iota
	// Warning means that the cluster serves, but is slower or tolerates fewer failures than it should.
	Warning
)

func (s Severity) String() string {
	if s == Critical {
		return "critical"
	}
	return "warning"
}

// Finding is one problem. Its texts can contain names that clients chose, and must be escaped for HTML.
type Finding struct {
	Kind     Kind
	Severity Severity
	// Object names the node, lock, prefix or client at fault. It is empty for the cluster as a whole.
	Object string
	// Nodes names the nodes that the finding concerns.
	Nodes []string
	// Cause states the problem and its evidence, and Advice the remedy.
	Cause, Advice string
	// Commands carry out the advice. They are quoted for a POSIX shell.
	Commands []string
}

// RunbookPath is the path of the runbook at the HTTP address of every gateway.
const RunbookPath = "/ui/docs/operate/runbook.md"

// Runbook returns the path and anchor of the finding's runbook entry.
func (f Finding) Runbook() string { return RunbookPath + "#" + string(f.Kind) }

// maxPerRule bounds the findings of one rule.
const maxPerRule = 10

// rules is in the order in which findings of equal severity are listed. A finding has the kind of its rule, unless the
// rule sets one of its variants.
var rules = []struct {
	kind Kind
	find func(*State) []Finding
}{
	{ShardUnavailable, unavailableShards},
	{NoFaultTolerance, noFaultTolerance},
	{NodeStopping, eachNode(nodeStopping)},
	{NodeDown, downNodes},
	{NodeSlow, eachNode(slowNode)},
	{LinkDown, faultyLinks},
	{WritesFailing, eachNode(writesFailing)},
	{NodeExited, eachNode(nodeExited)},
	{DataLost, eachNode(dataLost)},
	{JoinRefused, refusedJoins},
	{Quarantined, eachNode(quarantined)},
	{DiskFull, eachNode(diskFull)},
	{MemoryLow, eachNode(memoryLow)},
	{NodeNotReady, eachNode(nodeNotReady)},
	{SurvivalGoalUnmet, unmetGoals},
	{ShardDegraded, degradedShards},
	{FrequentElections, frequentElections},
	{SlowDisk, eachNode(slowDisk)},
	{ResourceFull, fullResources},
	{SessionLimit, nearSessionLimit},
	{CertificateExpiring, dueCertificates},
	{ReloadFailed, failedReloads},
	{ClockSkew, skewedClocks},
	{WrongClusterKey, wrongKeys},
	{ForeignNode, strangers},
	{GatewayIsolated, faultyGateways},
	{OperationStuck, stuckOperations},
	{RequestsFailing, failingRequests},
	{Deadlocked, deadlocks},
	{HotName, hotNames},
	{ClientThrottled, throttledClients},
	{WrongHomeRegion, wrongHomeRegions},
	{ZonesIncomplete, incompleteZones},
	{VersionSkew, versionSkew},
	{BalancerPaused, balancerPaused},
}

// variants lists the further kinds of the rules that tell several causes apart.
var variants = map[Kind][]Kind{
	NodeDown:            {NodeFrozen, NodeUnreachable, ZoneDown, RegionDown, CutOff},
	LinkDown:            {OneWayBlock, PortBlocked, GossipBlocked, SlowLink, CertificateRejected},
	CertificateExpiring: {CertificateExpired},
	GatewayIsolated:     {GatewayDown},
}

// Kinds returns all kinds of findings.
func Kinds() (kinds []Kind) {
	for _, r := range rules {
		kinds = append(append(kinds, r.kind), variants[r.kind]...)
	}
	return kinds
}

// Findings returns the problems of a cluster, the most severe first and at most ten of each kind. It does not modify s.
func Findings(s State) (all []Finding) {
	bySeverity := func(a, b Finding) int { return cmp.Compare(a.Severity, b.Severity) }
	for _, r := range rules {
		found := r.find(&s)
		slices.SortStableFunc(found, bySeverity)
		for _, f := range found[:min(len(found), maxPerRule)] {
			f.Kind = cmp.Or(f.Kind, r.kind)
			all = append(all, f)
		}
	}
	slices.SortStableFunc(all, bySeverity)
	return all
}

// command returns the command line "mortise verb args flags". Only the args are quoted.
func command(verb, flags string, args ...string) string {
	var quoted []string
	for _, a := range args {
		quoted = append(quoted, ShellQuote(a))
	}
	words := []string{"mortise", verb, strings.Join(quoted, " "), flags}
	// A client must not be able to inject a flag into an admin's command by its choice of a name.
	if slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, "-") }) {
		words = []string{"mortise", verb, flags, "--", strings.Join(quoted, " ")}
	}
	return strings.Join(slices.DeleteFunc(words, func(w string) bool { return w == "" }), " ")
}

// ShellQuote quotes s for a POSIX shell, if necessary. Backslashes stay outside the quotes, where fish also reads them
// as a POSIX shell does.
func ShellQuote(s string) string {
	plain := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' ||
			strings.ContainsRune("/._-:@%+,=", r)
	}
	switch {
	case s == "":
		return `""`
	case strings.IndexFunc(s, func(r rune) bool { return !plain(r) }) < 0:
		return s
	}
	return "'" + strings.NewReplacer("'", `'\''`, `\`, `'\\'`).Replace(s) + "'"
}
