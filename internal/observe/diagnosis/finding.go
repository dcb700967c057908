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

// Kind groups the findings that lead to the same action. Its value is the anchor of their entry in the runbook.
type Kind string

// The kinds of findings.
const (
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

// rule returns the findings for one cause, without their kind.
type rule func(*State) []Finding

// kinds is in the order in which findings of equal severity are listed.
var kinds = []struct {
	kind  Kind
	rules []rule
}{
	{ShardUnavailable, []rule{unavailableShards}},
	{NoFaultTolerance, []rule{noFaultTolerance}},
	{NodeDown, []rule{downNodes, eachNode(nodeExited)}},
	{NodeSlow, []rule{eachNode(slowNode), eachNode(slowDisk)}},
	{NetworkFault, []rule{cutOff, faultyLinks, faultyGatewayLinks}},
	{DiskFault, []rule{eachNode(writesFailing), eachNode(diskFull)}},
	{DataLost, []rule{eachNode(dataLost), eachNode(quarantined)}},
	{JoinRefused, []rule{refusedJoins, strangers}},
	{NodeNotReady, []rule{eachNode(nodeStopping), eachNode(nodeNotReady)}},
	{ShardDegraded, []rule{unmetGoals, degradedShards}},
	{FrequentElections, []rule{frequentElections}},
	{ResourceFull, []rule{eachNode(memoryLow), fullResources, nearSessionLimit}},
	{CertificateOrKey, []rule{dueCertificates, failedHandshakes, failedReloads, wrongKeys}},
	{ClockSkew, []rule{skewedClocks}},
	{GatewayDown, []rule{downGateways}},
	{OperationStuck, []rule{stuckOperations, blockedPins}},
	{RequestsFailing, []rule{failingRequests}},
	{Deadlocked, []rule{deadlocks}},
	{HotName, []rule{hotNames}},
	{ClientThrottled, []rule{throttledClients}},
	{WrongHomeRegion, []rule{wrongHomeRegions}},
	{MaintenanceUnfinished, []rule{incompleteZones, versionSkew, balancerPaused}},
}

// Kinds returns all kinds of findings.
func Kinds() (all []Kind) {
	for _, k := range kinds {
		all = append(all, k.kind)
	}
	return all
}

// Findings returns the problems of a cluster, the most severe first and at most ten of each rule. It does not modify s.
func Findings(s State) (all []Finding) {
	bySeverity := func(a, b Finding) int { return cmp.Compare(a.Severity, b.Severity) }
	for _, k := range kinds {
		for _, find := range k.rules {
			found := find(&s)
			slices.SortStableFunc(found, bySeverity)
			for _, f := range found[:min(len(found), maxPerRule)] {
				f.Kind = k.kind
				all = append(all, f)
			}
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
