package diagnosis

import (
	"cmp"
	"fmt"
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
	Waits   *Graph
	// Clients and Prefixes have the subjects with the most rejections. Prefixes has only those with a quota.
	Clients, Prefixes *placementv1.GetUsageResponse
	// Placement is the status of the placement driver.
	Placement *placementv1.PlacementStatusResponse
	// Unchecked names the subjects whose input is missing or incomplete, such as "deadlocks".
	Unchecked []string

	all        []node   // cached by nodes
	faults     []edge   // cached by edges
	allServers []server // cached by servers
}

// Kind groups the findings that lead to the same action. Its value is the anchor of their entry in the runbook.
type Kind string

// The kinds of findings.
const (
	SplitBrain            Kind = "split-brain"
	ShardUnavailable      Kind = "shard-unavailable"
	NoFaultTolerance      Kind = "no-fault-tolerance"
	NodeDown              Kind = "node-down"
	NodeSlow              Kind = "node-slow"
	NetworkFault          Kind = "network-fault"
	DiskFault             Kind = "disk-fault"
	DataLost              Kind = "data-lost"
	JoinRefused           Kind = "join-refused"
	NodeNotReady          Kind = "node-not-ready"
	ShardDegraded         Kind = "shard-degraded"
	FrequentElections     Kind = "frequent-elections"
	ResourceFull          Kind = "resource-full"
	CertificateOrKey      Kind = "certificate-or-key"
	SettingsDiffer        Kind = "settings-differ"
	ClockSkew             Kind = "clock-skew"
	GatewayDown           Kind = "gateway-down"
	OperationStuck        Kind = "operation-stuck"
	RequestsFailing       Kind = "requests-failing"
	Deadlocked            Kind = "deadlock"
	HotName               Kind = "hot-name"
	ClientThrottled       Kind = "client-throttled"
	WrongHomeRegion       Kind = "wrong-home-region"
	MaintenanceUnfinished Kind = "maintenance-unfinished"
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
	Kind Kind
	// Rule names the check that found the problem. A kind can have several.
	Rule     string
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

// maxPerRule bounds the findings of one rule that are listed individually.
const maxPerRule = 10

// rule returns the findings for one cause, without their Kind and Rule.
type rule func(*State) []Finding

// rules is grouped by kind, in the order in which findings of equal severity are listed.
var rules = []struct {
	kind Kind
	name string
	find rule
}{
	{SplitBrain, "split-brain", splitBrain},
	{ShardUnavailable, "replay-differs", stoppedMetaReplicas},
	{ShardUnavailable, "shard-unavailable", unavailableShards},
	{NoFaultTolerance, "no-fault-tolerance", noFaultTolerance},
	{NodeDown, "node-down", downNodes},
	{NodeDown, "node-exited", eachNode(nodeExited)},
	{NodeSlow, "node-slow", eachNode(slowNode)},
	{NodeSlow, "disk-slow", eachNode(slowDisk)},
	{NetworkFault, "cut-off", cutOff},
	{NetworkFault, "wrong-address", wrongAddress.find},
	{NetworkFault, "link-down", linkBroken.find},
	{NetworkFault, "packets-dropped", packetsDropped.find},
	{NetworkFault, "connects-one-way", connectsOneWay.find},
	{NetworkFault, "port-blocked", portClosed.find},
	{NetworkFault, "gossip-blocked", gossipBlocked.find},
	{NetworkFault, "gossip-one-way", gossipOneWay.find},
	{NetworkFault, "link-slow", linkSlow.find},
	{NetworkFault, "link-lossy", linkLossy.find},
	{NetworkFault, "link-unanswered", noAnswers.find},
	{NetworkFault, "link-late", lateLinks},
	{NetworkFault, "gateway-link", faultyGatewayLinks},
	{DiskFault, "writes-failing", eachNode(writesFailing)},
	{DiskFault, "disk-full", eachNode(diskFull)},
	{DiskFault, "disk-filling", eachNode(diskFilling)},
	{DataLost, "data-lost", eachNode(dataLost)},
	{DataLost, "data-quarantined", eachNode(quarantined)},
	{JoinRefused, "join-refused", refusedJoins},
	{JoinRefused, "foreign-node", strangers},
	{NodeNotReady, "node-stopping", eachNode(nodeStopping)},
	{NodeNotReady, "node-not-ready", eachNode(nodeNotReady)},
	{ShardDegraded, "goal-unmet", unmetGoals},
	{ShardDegraded, "zone-majority", zoneMajorities},
	{ShardDegraded, "shard-degraded", degradedShards},
	{FrequentElections, "frequent-elections", frequentElections},
	{ResourceFull, "memory-low", lowMemory},
	{ResourceFull, "resource-full", fullResources},
	{ResourceFull, "resource-filling", fillingResources},
	{ResourceFull, "session-limit", nearSessionLimit},
	{CertificateOrKey, "certificate-due", dueCertificates},
	{CertificateOrKey, "certificate-host", missingHosts},
	{CertificateOrKey, "credential-due", dueCredentials},
	{CertificateOrKey, "tls-failing", tlsFails.find},
	{CertificateOrKey, "reload-failed", failedReloads},
	{SettingsDiffer, "setting-differs", differentSettings},
	{SettingsDiffer, "spelling-differs", differentSpellings},
	{ClockSkew, "server-clock", skewedClocks},
	{ClockSkew, "caller-clock", skewedCaller},
	{ClockSkew, "tokens-ahead", tokensAhead},
	{GatewayDown, "gateway-down", downGateways},
	{OperationStuck, "operator-stuck", stuckOperators},
	{OperationStuck, "node-stuck", stuckNodes},
	{OperationStuck, "pin-blocked", blockedPins},
	{RequestsFailing, "requests-failing", failingRequests},
	{Deadlocked, "deadlock", deadlocks},
	{HotName, "hot-name", hotNames},
	{ClientThrottled, "client-throttled", throttledClients},
	{WrongHomeRegion, "wrong-home-region", wrongHomeRegions},
	{MaintenanceUnfinished, "zones-incomplete", incompleteZones},
	{MaintenanceUnfinished, "version-skew", versionSkew},
	{MaintenanceUnfinished, "upgrade-unfinalized", unfinalizedUpgrade},
	{MaintenanceUnfinished, "rotation-unfinished", unfinishedRotation},
	{MaintenanceUnfinished, "node-drained", eachNode(drainedNode)},
	{MaintenanceUnfinished, "balancer-paused", balancerPaused},
}

// Kinds returns all kinds of findings.
func Kinds() (all []Kind) {
	for _, r := range rules {
		all = append(all, r.kind)
	}
	return slices.Compact(all)
}

// Rules returns all values of Finding.Rule, with their kinds.
func Rules() map[string]Kind {
	all := make(map[string]Kind)
	for _, r := range rules {
		all[r.name] = r.kind
	}
	return all
}

// Findings returns the problems of a cluster, the most severe first. It does not modify s.
func Findings(s State) (all []Finding) {
	bySeverity := func(a, b Finding) int { return cmp.Compare(a.Severity, b.Severity) }
	for _, r := range rules {
		found := r.find(&s)
		slices.SortStableFunc(found, bySeverity)
		for _, f := range abridge(found) {
			f.Kind, f.Rule = r.kind, r.name
			all = append(all, f)
		}
	}
	slices.SortStableFunc(all, bySeverity)
	return all
}

// abridge replaces the findings beyond maxPerRule by one that counts them. found must be sorted by severity. The count
// is a lower bound, because the inputs of several rules are limited too.
func abridge(found []Finding) []Finding {
	if len(found) <= maxPerRule+1 {
		return found
	}
	rest := found[maxPerRule:]
	f := Finding{
		Severity: rest[0].Severity, Advice: "Resolve the other findings of this kind, and diagnose again.",
		Cause: fmt.Sprintf("At least %d more findings are not listed. The first of them is: %s",
			len(rest), rest[0].Cause),
	}
	for _, x := range rest {
		f.Nodes = append(f.Nodes, x.Nodes...)
	}
	return append(found[:maxPerRule], f)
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

// NeedAttention returns the remark that accompanies the state of a healthy cluster with findings. count is positive.
func NeedAttention(count int) string {
	if count == 1 {
		return "1 finding needs attention"
	}
	return fmt.Sprintf("%d findings need attention", count)
}
