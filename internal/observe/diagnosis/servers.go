package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

const (
	// A certificate is reported in the last quarter of its lifetime, but no earlier than maxRenewalWindow before its
	// expiry. Automatic issuers renew before that, so short-lived certificates are not reported all the time.
	maxRenewalWindow = 14 * 24 * time.Hour
	// criticalWindowDivisor selects the last part of the renewal window, in which the finding is critical.
	criticalWindowDivisor = 7
	// maxSkew is the clock offset from which a server is reported. Measurements are off by up to half an RTT.
	maxSkew = 2 * time.Second
	// certificateSkew is the offset from which a clock is blamed for a failed handshake, and from which the caller's
	// own clock is reported.
	certificateSkew = time.Minute
)

// server is a node or a standalone gateway.
type server struct {
	role, name string
	// A gateway has no zone. The version of a node that does not respond is empty.
	region, zone, version string
	running               bool
	certificates          []*placementv1.Certificate
	process               *placementv1.ProcessStatus
	// skew is the offset of its clock from the median of the nodes.
	skew time.Duration
}

func (v server) String() string { return v.role + " " + v.name }

// finding returns a finding about the server, with the command that shows it.
func (v server) finding(severity Severity, cause, advice string) Finding {
	f := Finding{Severity: severity, Object: v.name, Cause: cause, Advice: advice}
	f.Commands = []string{command("cluster status", "")}
	if v.role == "node" {
		f.Nodes, f.Commands = []string{v.name}, []string{command("node show", "", v.name)}
	}
	return f
}

// serverOf takes the certificates of a node that does not respond from its last beacon. It does not set skew.
func (s *State) serverOf(n node) server {
	v := server{role: "node", name: n.Name, region: n.Region, zone: n.Zone}
	if n.responds() {
		v.running, v.version = true, n.status.Version
		v.certificates, v.process = n.status.Certificates, n.status.Process
		return v
	}
	x, _ := s.symptomOf(n)
	v.running, v.certificates = x == running, s.lastBeacon(n).GetCertificates()
	return v
}

// servers returns the nodes and the standalone gateways that are not down. The caller may modify the slice.
func (s *State) servers() []server {
	if s.allServers == nil {
		s.allServers = s.listServers()
	}
	return slices.Clone(s.allServers)
}

func (s *State) listServers() (all []server) {
	skews := map[uint64]time.Duration{}
	for _, n := range s.nodes(anyNode) {
		v := s.serverOf(n)
		v.skew = s.skewOf(n)
		all, skews[n.Id] = append(all, v), v.skew
	}
	for _, g := range s.Cluster.Gateways {
		if !g.Embedded && health.GatewayState(g) != health.Down {
			skew := time.Duration(g.ClockOffsetMs)*time.Millisecond + skews[g.ReportedTo]
			all = append(all, server{
				role: "gateway", name: g.Name, region: g.Region, version: g.Version, running: true,
				certificates: g.Certificates, process: g.Process, skew: skew,
			})
		}
	}
	return all
}

// clockOffsets returns the offset of each running node's clock from the observer's, where it is known, and their
// median. Of two middle values, the one closer to the caller's clock is the median.
func (s *State) clockOffsets() (offsets map[uint64]time.Duration, median time.Duration) {
	offsets = map[uint64]time.Duration{s.Cluster.Observer: 0}
	for _, observer := range s.nodes(func(n node) bool { return n.Id == s.Cluster.Observer }) {
		for _, l := range observer.status.GetLinks() {
			if l.ClockOffsetMs != nil && hears(l) {
				offsets[l.Node] = time.Duration(*l.ClockOffsetMs) * time.Millisecond
			}
		}
	}
	sorted, caller := slices.Sorted(maps.Values(offsets)), s.Now.Sub(time.UnixMilli(s.Cluster.UnixMs))
	low, high := sorted[(len(sorted)-1)/2], sorted[len(sorted)/2]
	if (high - caller).Abs() < (low - caller).Abs() {
		return offsets, high
	}
	return offsets, low
}

// skewOf returns the offset of a node's clock from the median, or 0 if it is unknown.
func (s *State) skewOf(n node) time.Duration {
	offsets, median := s.clockOffsets()
	if offset, ok := offsets[n.Id]; ok {
		return offset - median
	}
	return 0
}

const skewEffects = " Leases do not depend on it, but the checks of certificates and bearer tokens do, " +
	"and so does fencing after a recovery or a restore."

func describeSkew(d time.Duration) string {
	if d = d.Round(time.Second); d < 0 {
		return fmt.Sprint(-d, " behind")
	}
	return fmt.Sprint(d, " ahead of")
}

func skewedClocks(s *State) (found []Finding) {
	for _, v := range s.servers() {
		if v.skew.Abs() >= maxSkew {
			f := v.finding(Warning,
				fmt.Sprintf("The clock of %v is %s the other nodes' clocks.", v, describeSkew(v.skew)),
				"Synchronize the clock of its host, for example with NTP."+skewEffects)
			found = append(found, f)
		}
	}
	return found
}

func skewedCaller(s *State) (found []Finding) {
	_, median := s.clockOffsets()
	if d := time.UnixMilli(s.Cluster.UnixMs).Add(median).Sub(s.Now); s.Cluster.UnixMs != 0 &&
		d.Abs() >= certificateSkew {
		found = append(found, Finding{
			Severity: Warning,
			Cause:    fmt.Sprintf("The cluster's clocks are %s this machine's clock.", describeSkew(d)),
			Advice:   "Synchronize the clocks that are wrong, for example with NTP." + skewEffects,
			Commands: []string{"date -u"},
		})
	}
	return found
}

func failedReloads(s *State) (found []Finding) {
	for _, v := range s.servers() {
		for _, text := range v.process.GetReloadErrors() {
			found = append(found, v.finding(Warning, fmt.Sprintf("%s cannot load a changed file: %s.",
				capitalize(v.String()), text),
				"Correct the file. Until then the server uses the last valid version, and must not be restarted."))
		}
	}
	return found
}

// dueCertificate returns the server's certificate that expires first, among those that are due for renewal, or nil.
// Of a CA and a certificate that expire together, it returns the CA.
func (s *State) dueCertificate(v server) (first *placementv1.Certificate) {
	for _, c := range v.certificates {
		due := DueForRenewal(c, s.Now)
		if due && (first == nil || c.NotAfterUnixMs < first.NotAfterUnixMs ||
			c.NotAfterUnixMs == first.NotAfterUnixMs && first.File == "cert_file") {
			first = c
		}
	}
	return first
}

func (s *State) expiredCertificate(v server) *placementv1.Certificate {
	if c := s.dueCertificate(v); c != nil && !s.Now.Before(time.UnixMilli(c.NotAfterUnixMs)) {
		return c
	}
	return nil
}

// DueForRenewal reports whether a certificate has expired, or will expire soon enough for a finding.
func DueForRenewal(c *placementv1.Certificate, now time.Time) bool {
	return time.UnixMilli(c.NotAfterUnixMs).Sub(now) < renewalWindow(c)
}

func renewalWindow(c *placementv1.Certificate) time.Duration {
	return min(time.UnixMilli(c.NotAfterUnixMs).Sub(time.UnixMilli(c.NotBeforeUnixMs))/4, maxRenewalWindow)
}

// dueCertificates reports one certificate of each server. Servers with the same CA share a finding.
func dueCertificates(s *State) (found []Finding) {
	for servers := s.servers(); len(servers) > 0; {
		v, c := servers[0], s.dueCertificate(servers[0])
		servers = servers[1:]
		if c == nil {
			continue
		}
		owners := []string{v.String()}
		servers = slices.DeleteFunc(servers, func(o server) bool {
			oc := s.dueCertificate(o)
			same := c.File != "cert_file" && oc.GetFile() == c.File && oc.NotAfterUnixMs == c.NotAfterUnixMs
			if same {
				owners = append(owners, o.String())
			}
			return same
		})
		found = append(found, s.certificateFinding(v, c, listNames(owners)))
	}
	return found
}

func (s *State) certificateFinding(v server, c *placementv1.Certificate, owners string) Finding {
	end := time.UnixMilli(c.NotAfterUnixMs)
	left, at := end.Sub(s.Now), end.UTC().Format(time.RFC3339)
	f := v.finding(Warning, fmt.Sprintf("The certificate in tls.%s of %s ", c.File, owners),
		"Rotate the CA as described in docs/operate/security.md, and remove the old one from the file.")
	if left > 0 {
		f.Cause += fmt.Sprintf("expires in %s, at %s.", formatLong(left), at)
	} else {
		f.Cause += "expired at " + at + ", so new connections that need it fail."
	}
	if left < renewalWindow(c)/criticalWindowDivisor {
		f.Severity = Critical
	}
	if c.File == "cert_file" {
		f.Advice = "Issue a new certificate and replace the " + v.role + "'s files, which it reloads without a restart."
		f.Commands = []string{command("cert create-node", "--overwrite", append([]string{v.name}, c.Hosts...)...)}
	}
	if !v.running && left <= 0 {
		f.Advice += " The node waits for valid files. If it is not running, start it afterwards."
	}
	return f
}

// missingHosts reports the nodes whose certificate clients reject at the gateway's address.
func missingHosts(s *State) (found []Finding) {
	cluster := health.NewCluster(s.Cluster.Map, s.Cluster.Nodes)
	for _, n := range s.nodes(node.responds) {
		host := cluster.MissingHost(n.Node)
		if host == "" {
			continue
		}
		hosts := health.OwnCertificate(n.status.Certificates).Hosts
		found = append(found, Finding{
			Severity: Warning, Object: n.Name, Nodes: []string{n.Name},
			Cause: fmt.Sprintf("The certificate of node %s is not valid for %s, so clients cannot connect to its "+
				"gateway at %s.", n.Name, host, n.GatewayAddress),
			Advice: "Issue a new certificate and replace the node's files, which it reloads without a restart. If " +
				"clients use another address, set gateway.advertise to that address instead.",
			Commands: []string{
				command("cert create-node", "--overwrite", slices.Concat([]string{n.Name, host}, hosts)...),
			},
		})
	}
	return found
}

// tokensAhead reports a token counter that a wrong clock has raised. The counter does not follow the clock until the
// clock has caught up.
func tokensAhead(s *State) []Finding {
	counter, now := placement.TokenEvidence(s.Cluster)
	ahead := placement.TokensAhead(s.Cluster.Map, counter, now)
	if ahead < placement.MaxTokenSkew || s.Cluster.UnixMs == 0 {
		return nil
	}
	return []Finding{{
		Severity: Warning,
		Cause: fmt.Sprintf("Fencing tokens are %v ahead of the nodes' clocks. Locks are served correctly, but tokens "+
			"could fall after a promotion or a restore within that time.", ahead),
		Advice: "If the clocks are wrong now, synchronize them. Otherwise export the cluster again. The finding ends " +
			"when the clocks have caught up, or when a new cluster from that export replaces this cluster.",
		Commands: []string{command("cluster export", "", "cluster.json")},
	}}
}
