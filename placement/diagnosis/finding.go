package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// State is the input of Findings. Only Now and Cluster are required.
type State struct {
	Now     time.Time
	Cluster *placementv1.ClusterStatusResponse
	Loads   *placementv1.LoadsResponse
	Pins    *placementv1.ListPinsResponse
	Clients *placementv1.GetUsageResponse
	Waits   *Graph
	// Unchecked names the subjects whose input is missing or incomplete, such as "deadlocks".
	Unchecked []string
}

// Kind classifies a finding. Its value is the anchor of the finding's entry in the runbook.
type Kind string

// The kinds of findings.
const (
	NodeDown            Kind = "node-down"
	DiskFull            Kind = "disk-full"
	NodeNotReady        Kind = "node-not-ready"
	ShardUnavailable    Kind = "shard-unavailable"
	ShardDegraded       Kind = "shard-degraded"
	SlowDisk            Kind = "slow-disk"
	CertificateExpiring Kind = "certificate-expiring"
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
	// Cause states the problem and its evidence, and Advice the remedy.
	Cause, Advice string
	// Commands carry out the advice. They are quoted for a POSIX shell.
	Commands []string
}

// Runbook returns the location of the finding's runbook entry in the repository.
func (f Finding) Runbook() string { return "docs/runbook.md#" + string(f.Kind) }

// RunbookURL returns the address of the finding's runbook entry.
func (f Finding) RunbookURL() string {
	return "https://github.com/mortise-lock/mortise/blob/main/" + f.Runbook()
}

// maxPerKind bounds the findings of one kind.
const maxPerKind = 10

// rules has one function per kind, in the order in which findings of equal severity are listed. Findings sets the Kind.
var rules = []struct {
	kind Kind
	find func(*State) []Finding
}{
	{ShardUnavailable, unavailableShards},
	{NodeDown, eachNode(nodeDown)},
	{DiskFull, eachNode(diskFull)},
	{NodeNotReady, eachNode(nodeNotReady)},
	{ShardDegraded, degradedShards},
	{SlowDisk, eachNode(slowDisk)},
	{CertificateExpiring, eachNode(expiringCertificate)},
	{Deadlocked, deadlocks},
	{HotName, hotNames},
	{ClientThrottled, throttledClients},
	{WrongHomeRegion, wrongHomeRegions},
	{VersionSkew, versionSkew},
	{BalancerPaused, balancerPaused},
}

// Kinds returns all kinds of findings.
func Kinds() (kinds []Kind) {
	for _, r := range rules {
		kinds = append(kinds, r.kind)
	}
	return kinds
}

// Findings returns the problems of a cluster, the most severe first and at most ten of each kind. It does not modify s.
func Findings(s State) (all []Finding) {
	bySeverity := func(a, b Finding) int { return cmp.Compare(a.Severity, b.Severity) }
	for _, r := range rules {
		found := r.find(&s)
		slices.SortStableFunc(found, bySeverity)
		for _, f := range found[:min(len(found), maxPerKind)] {
			f.Kind = r.kind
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
