package admincmd

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"go.yaml.in/yaml/v3"
)

// readPolicy reads and validates a policy file, or standard input for "-".
func (a app) readPolicy(path string) (*placementv1.Policy, error) {
	var content []byte
	var err error
	if path == "-" {
		content, err = io.ReadAll(a.In)
	} else {
		content, err = os.ReadFile(path)
	}
	if err != nil {
		return nil, &cli.Error{Kind: cli.BadConfig, Err: err}
	}
	doc, err := parsePolicy(content)
	if err != nil {
		return nil, cli.Errorf(cli.BadConfig, "mortise help policy", "%s: %w", path, err)
	}
	return doc, nil
}

// goTypes matches the package name in the YAML decoder's errors.
var goTypes = regexp.MustCompile(`\*?placementv1\.`)

func parsePolicy(content []byte) (*placementv1.Policy, error) {
	doc := new(placementv1.Policy)
	d := yaml.NewDecoder(bytes.NewReader(content))
	d.KnownFields(true)
	if err := d.Decode(doc); err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.New(goTypes.ReplaceAllString(err.Error(), ""))
	}
	if err := d.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("the file must contain one YAML document")
	}
	doc = policy.AsWritten(doc) // the copy also replaces null list entries with empty ones
	_, err := policy.Compile(doc)
	return doc, err
}

// writePolicy writes doc as YAML. It converts from JSON, whose encoder omits empty fields.
func writePolicy(w io.Writer, doc *placementv1.Policy) error {
	encoded, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	var root yaml.Node
	if err := yaml.Unmarshal(encoded, &root); err != nil {
		return err
	}
	restyle(&root)
	fmt.Fprintln(w, "# policy", policy.Digest(doc))
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return cmp.Or(e.Encode(&root), e.Close())
}

// restyle selects block style, except for lists of scalars.
func restyle(n *yaml.Node) {
	n.Style = 0
	if n.Kind == yaml.SequenceNode && len(n.Content) > 0 && n.Content[0].Kind == yaml.ScalarNode {
		n.Style = yaml.FlowStyle
	}
	for _, child := range n.Content {
		restyle(child)
	}
}

// diffPolicies returns the statements that only the first policy makes, and those that only the second makes.
func diffPolicies(from, to *placementv1.Policy) (removed, added []string) {
	before, after := statements(from), statements(to)
	only := func(in, other []string) []string {
		return slices.DeleteFunc(append([]string{}, in...), func(s string) bool { return slices.Contains(other, s) })
	}
	removed, added = only(before, after), only(after, before)
	order := func(doc, other *placementv1.Policy) (names []string) {
		for _, id := range doc.GetIdentities() {
			same := func(o *placementv1.Identity) bool { return o.Name == id.Name }
			if slices.ContainsFunc(other.GetIdentities(), same) {
				names = append(names, id.Name)
			}
		}
		return names
	}
	if !slices.Equal(order(from, to), order(to, from)) {
		added = append(added, "a new order of identities; a credential that matches several gets the first")
	}
	return removed, added
}

// statements describes each issuer, credential and permission of a policy in one line.
func statements(doc *placementv1.Policy) (lines []string) {
	for _, i := range doc.GetIssuers() {
		lines = append(lines, fmt.Sprintf("issuer %s: %s with audience %q", i.Name, i.Url, i.Audience))
		if sum := sha256.Sum256([]byte(i.Ca)); i.Ca != "" {
			lines = append(lines, fmt.Sprintf("issuer %s: CA with SHA-256 %x", i.Name, sum[:6]))
		}
	}
	revoked := doc.GetRevoked()
	for i, list := range [][]string{revoked.GetKeys(), revoked.GetCertificates(), revoked.GetTokens()} {
		for _, entry := range list {
			lines = append(lines, "revoked "+[]string{"key ", "certificate ", "token "}[i]+entry)
		}
	}
	for _, c := range revoked.GetOidc() {
		lines = append(lines, "revoked "+describeClaim(c))
	}
	for _, id := range doc.GetIdentities() {
		add := func(format string, args ...any) { lines = append(lines, id.Name+": "+fmt.Sprintf(format, args...)) }
		for _, san := range id.Certificates {
			add("certificate %s", san)
		}
		for _, t := range id.Tokens {
			add("token %s, expiry %s", t.Hash, cmp.Or(t.Expires, "none"))
		}
		for _, c := range id.Oidc {
			add("%s", describeClaim(c))
		}
		if id.Anonymous {
			add("any client without a credential")
		}
		for _, g := range id.Grants {
			for _, verb := range g.Verbs {
				add("%s on %q", verb, g.GetPrefix())
			}
		}
	}
	return lines
}

func describeClaim(c *placementv1.ClaimMatch) string {
	return fmt.Sprintf("JWT of %s with %s %q", c.Issuer, cmp.Or(c.Claim, "sub"), c.Value)
}
