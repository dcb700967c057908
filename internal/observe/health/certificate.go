package health

import (
	"crypto/x509"
	"net"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// MissingHost returns the host of a node's gateway address if the node's certificate is not valid for that host, and
// otherwise "". If no node's certificate is valid for its own gateway, clients must be verifying another name, such as
// the name of a load balancer, and no host is missing. Nor is a host missing while the nodes run different builds,
// which may report different hosts for one certificate: an upgrade waits for a healthy cluster after each node.
func (c *Cluster) MissingHost(n *placementv1.Node) string {
	host, valid := c.gatewayHost(n)
	validForOwnHost := func(o *placementv1.Node) bool {
		_, valid := c.gatewayHost(o)
		return valid
	}
	otherBuild := func(o *placementv1.Node) bool {
		own, other := c.nodes[n.Id], c.nodes[o.Id]
		return other.GetReachable() &&
			(other.Version != own.Version || other.MaxClusterVersion != own.MaxClusterVersion)
	}
	if host == "" || valid || !slices.ContainsFunc(c.m.Nodes, validForOwnHost) ||
		slices.ContainsFunc(c.m.Nodes, otherBuild) {
		return ""
	}
	return host
}

// gatewayHost returns the host of a node's gateway, and whether the node's certificate is valid for the host. The host
// is empty if the node has no gateway, or reports no certificate.
func (c *Cluster) gatewayHost(n *placementv1.Node) (host string, valid bool) {
	own := OwnCertificate(c.nodes[n.Id].GetCertificates())
	host, _, err := net.SplitHostPort(n.GatewayAddress)
	if own == nil || err != nil {
		return "", false
	}
	var names x509.Certificate
	for _, h := range own.Hosts {
		if ip := net.ParseIP(h); ip != nil {
			names.IPAddresses = append(names.IPAddresses, ip)
		} else {
			names.DNSNames = append(names.DNSNames, h)
		}
	}
	return host, names.VerifyHostname(host) == nil
}

// OwnCertificate returns the certificate that a server presents, or nil.
func OwnCertificate(all []*placementv1.Certificate) *placementv1.Certificate {
	for _, c := range all {
		if c.File == "cert_file" {
			return c
		}
	}
	return nil
}
