package teamfile

import (
	"fmt"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

// MaxPolicyBytes bounds a policy file.
const MaxPolicyBytes = 8 << 20

// Policy is a policy file.
type Policy struct {
	*placementv1.Policy
	// Revision is that of the settings from which the file was written, if it has one.
	Revision Revision
}

// policyDocument has the keys of a policy file.
type policyDocument struct {
	Revision   Revision                `json:"revision,omitzero"`
	Issuers    []*placementv1.Issuer   `json:"issuers,omitempty"`
	Identities []*placementv1.Identity `json:"identities,omitempty"`
	Revoked    *placementv1.Revoked    `json:"revoked,omitempty"`
}

// ParsePolicy parses and validates the text of a policy file. Its errors start with the file's name.
func ParsePolicy(file string, text []byte) (Policy, error) {
	var doc policyDocument
	root, err := unmarshal(text, &doc, true)
	if err != nil {
		return Policy{}, inFile(file, err)
	}
	p := Policy{
		&placementv1.Policy{Issuers: doc.Issuers, Identities: doc.Identities, Revoked: doc.Revoked}, doc.Revision,
	}
	if err := p.normalize(); err != nil {
		return Policy{}, inFile(file, locate(root, err))
	}
	return p, nil
}

func (p Policy) normalize() error {
	normalizeIssuers(p.Issuers)
	for i, id := range p.Identities {
		id.Withdrawn = nil
		if err := normalizeIdentity(id); err != nil {
			return fmt.Errorf("identities[%d].%w", i, err)
		}
	}
	normalizeAll(p.Revoked.GetKeys(), Hash)
	normalizeAll(p.Revoked.GetTokens(), Hash)
	normalizeAll(p.Revoked.GetCertificates(), strings.TrimSpace)
	_, err := policy.Compile(p.Policy)
	return err
}

// Warnings describes the rules that probably match nothing.
func (p Policy) Warnings(now time.Time) (warnings []string) {
	for _, id := range p.Identities {
		warnings = append(warnings, identityWarnings(id, now)...)
	}
	return warnings
}

// YAML returns the text of the file.
func (p Policy) YAML() (string, error) {
	text, err := encode(policyDocument{p.Revision, p.Issuers, p.Identities, p.Revoked})
	return "# policy " + policy.Digest(p.Policy) + "\n" + text, err
}
