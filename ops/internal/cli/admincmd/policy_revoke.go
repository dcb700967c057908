package admincmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/pki"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

// credentialFlags selects entries of the deny list.
type credentialFlags struct {
	certFiles, keys, sans, tokenFiles, tokens, claims []string
}

func addCredentialFlags(c *cobra.Command) *credentialFlags {
	f, fl := new(credentialFlags), c.Flags()
	fl.StringArrayVar(&f.certFiles, "certificate", nil, "`file` of a client's or a server's certificate")
	fl.StringArrayVar(&f.keys, "key-hash", nil, "`hash` of a certificate's key, as in the audit log")
	fl.StringArrayVar(&f.sans, "san", nil, "`name` of client certificates; covers future ones too")
	fl.StringArrayVar(&f.tokenFiles, "token-file", nil, "`file` that contains a static token")
	fl.StringArrayVar(&f.tokens, "token-hash", nil, "`hash` of a static token")
	fl.StringArrayVar(&f.claims, "oidc", nil, "JWTs with a `claim`, as ISSUER:CLAIM=VALUE")
	_ = c.MarkFlagFilename("certificate") // fails only for unknown flags
	_ = c.MarkFlagFilename("token-file")
	return f
}

// entries reads the files and returns the selected entries.
func (f *credentialFlags) entries(cmd *cobra.Command) (*placementv1.Revoked, error) {
	help := cmd.CommandPath() + " --help"
	r := &placementv1.Revoked{Keys: f.keys, Certificates: f.sans, Tokens: f.tokens}
	for _, hash := range slices.Concat(f.keys, f.tokens) {
		if _, ok := policy.ParseHash(hash); !ok { // the value may be a token
			return nil, cli.Usagef(help, `a hash must be "sha256:" and 64 lower-case hexadecimal digits`)
		}
	}
	for _, file := range f.certFiles {
		text, err := pki.ReadFile(file)
		if err != nil {
			return nil, &cli.Error{Kind: cli.BadConfig, Err: err}
		}
		chain, err := pki.ParseCertificates(text)
		if err == nil && chain[0].IsCA {
			err = errors.New("a CA cannot be revoked; rotate it as in docs/operate/security.md")
		}
		if err != nil {
			return nil, &cli.Error{Kind: cli.BadConfig, Err: fmt.Errorf("%s: %w", file, err)}
		}
		r.Keys = append(r.Keys, policy.HashKey(chain[0]).String())
	}
	for _, file := range f.tokenFiles {
		text, err := pki.ReadFile(file)
		if err != nil { // the argument may be a token
			return nil, &cli.Error{Kind: cli.BadConfig,
				Err: errors.New("--token-file must be the path of a readable file")}
		}
		words := strings.Fields(string(text))
		if len(words) != 1 {
			return nil, &cli.Error{Kind: cli.BadConfig, Err: fmt.Errorf("%s must contain only the token", file)}
		}
		if strings.Count(words[0], ".") == 2 { // its holder can encode the signature differently
			return nil, cli.Usagef(help, "%s contains a JWT; revoke its sub or jti claim with --oidc", file)
		}
		r.Tokens = append(r.Tokens, policy.HashToken(words[0]).String())
	}
	for _, text := range f.claims {
		issuer, rest, _ := strings.Cut(text, ":")
		claim, value, _ := strings.Cut(rest, "=")
		if issuer == "" || claim == "" || value == "" {
			return nil, cli.Usagef(help, "--oidc must be ISSUER:CLAIM=VALUE, such as corp:sub=alice, got %.80q", text)
		}
		r.Oidc = append(r.Oidc, &placementv1.ClaimMatch{Issuer: issuer, Claim: claim, Value: value})
	}
	if proto.Size(r) == 0 {
		return nil, cli.Usagef(help, "%s needs a credential, such as --certificate FILE", cmd.CommandPath())
	}
	return r, nil
}

func newPolicyRevoke(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "revoke",
		Short: "Revoke certificates, tokens or OIDC subjects",
		Long: cli.Example(`
			mortise policy revoke --certificate certs/client-payouts.crt --reason leaked
			mortise policy revoke --token-file console.token
			mortise policy revoke --san admin
			mortise policy revoke --oidc corp:sub=alice`) +
			`Adds credentials to the policy's deny list, which also binds superusers. Their streams
end at once, and their locks expire within one session TTL unless the client has
another credential of its identity. Each flag can be repeated. Reservations and
minimum holds remain; end them with 'mortise lock release --reserved-by'.

--certificate and --key-hash revoke one key, so a new certificate with the same name
is accepted. They also apply to nodes and gateways: replace a server's certificate
before revoking it. You cannot revoke the credential that you are using.
` + cli.ExitCodes(69, 77, 78),
	}
	credentials := addCredentialFlags(c)
	force := c.Flags().Bool("force", false, "revoke a key that a running node uses, which cuts the node off")
	return a.Change(c, policyFlags, func(ctx context.Context, _ []string) error {
		entries, err := credentials.entries(c)
		if err != nil {
			return err
		}
		return a.changePolicy(ctx, *force, func(doc *placementv1.Policy) (*placementv1.Policy, error) {
			doc.Revoked = mergeRevoked(doc.Revoked, entries, nil)
			return doc, nil
		})
	})
}

func newPolicyUnrevoke(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "unrevoke",
		Short: "Remove credentials from the deny list",
		Long: cli.Example(`
			mortise policy unrevoke --certificate certs/client-payouts.crt
			mortise policy unrevoke --oidc corp:sub=alice`) +
			`Undoes 'mortise policy revoke', for a mistake or for a credential that has expired.
'mortise policy show' prints the deny list. Each flag can be repeated.
` + cli.ExitCodes(66, 69, 77, 78),
	}
	credentials := addCredentialFlags(c)
	return a.Change(c, policyFlags, func(ctx context.Context, _ []string) error {
		entries, err := credentials.entries(c)
		if err != nil {
			return err
		}
		if _, err := a.clusterPolicy(ctx); err != nil {
			return err
		}
		return a.changePolicy(ctx, false, func(doc *placementv1.Policy) (*placementv1.Policy, error) {
			absent := statements(&placementv1.Policy{Revoked: mergeRevoked(entries, nil, doc.Revoked)})
			if len(absent) > 0 {
				return nil, cli.Errorf(cli.NotFound, "mortise policy show", "the policy has no %s", absent[0])
			}
			doc.Revoked = mergeRevoked(doc.Revoked, nil, entries)
			if proto.Size(doc) == 0 {
				return nil, cli.Failf("mortise policy apply FILE", "the policy would be empty; add an identity first")
			}
			return doc, nil
		})
	})
}

// mergeRevoked returns the entries of a and b that are not in except, each once, or nil if there are none. All
// arguments may be nil.
func mergeRevoked(a, b, except *placementv1.Revoked) *placementv1.Revoked {
	same := func(s string) string { return s }
	r := &placementv1.Revoked{
		Keys:         merge(a.GetKeys(), b.GetKeys(), except.GetKeys(), same),
		Certificates: merge(a.GetCertificates(), b.GetCertificates(), except.GetCertificates(), same),
		Tokens:       merge(a.GetTokens(), b.GetTokens(), except.GetTokens(), same),
		Oidc:         merge(a.GetOidc(), b.GetOidc(), except.GetOidc(), describeClaim),
	}
	if proto.Size(r) == 0 {
		return nil
	}
	return r
}

func merge[T any](a, b, except []T, key func(T) string) (list []T) {
	skip := map[string]bool{}
	for _, entry := range except {
		skip[key(entry)] = true
	}
	for _, entry := range slices.Concat(a, b) {
		if !skip[key(entry)] {
			skip[key(entry)], list = true, append(list, entry)
		}
	}
	return list
}

// checkNodeKeys fails if a running node uses one of the keys. Nodes often share a certificate, so revoking it could
// stop the cluster.
func (a app) checkNodeKeys(ctx context.Context, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	status, err := a.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	var users []string
	for _, n := range status.Nodes {
		revoked := func(c *placementv1.Certificate) bool { return slices.Contains(keys, c.Key) }
		if slices.ContainsFunc(n.Certificates, revoked) {
			users = append(users, placement.NodeByID(status.Map, n.Node).GetName())
		}
	}
	if users == nil {
		return nil
	}
	return cli.Failf("replace their certificates first, or run mortise policy revoke with --force",
		"%s: this would cut off the nodes that use the key: %s", a.Op, strings.Join(users, ", "))
}
