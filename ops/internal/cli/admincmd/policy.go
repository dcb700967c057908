package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

func newPolicy(a app) *cobra.Command {
	c := cli.Group("policy", "Control which identities may use which locks", "admin", `
		mortise policy show
		mortise policy test --file policy.yaml payouts acquire payouts/7
		mortise policy apply policy.yaml --dry-run`,
		newPolicyApply(a), newPolicyRevoke(a), newPolicyShow(a), newPolicyTest(a), newPolicyToken(a),
		newPolicyUnrevoke(a))
	c.Long += `
The policy maps credentials to identities, and grants them verbs on name prefixes.
Once a cluster has a policy, everything else is denied.

  identities:
    - name: platform
      certificates: [admin]
      grants:
        - {prefix: "", verbs: [read, force, admin]}
    - name: payouts
      certificates: ["spiffe://example.org/payouts/*"]
      grants:
        - {prefix: payouts/, verbs: [acquire, read]}

The verbs are acquire, read, force (release the holds of other identities) and admin
(change pins; on the prefix "", administer the cluster). No verb implies another.
See docs/operate/access.md for bearer tokens, OIDC, and the way back from a lock-out.
`
	return c
}

// policyChange is the result of the commands that change the policy.
type policyChange struct {
	Digest         string
	DryRun         bool
	Added, Removed []string
	// RemainingSuperusers are the credentials whose access the change fails to reduce.
	RemainingSuperusers []string
}

func (c policyChange) String() string {
	var b strings.Builder
	for _, line := range c.Removed {
		b.WriteString("- " + line + "\n")
	}
	for _, line := range c.Added {
		b.WriteString("+ " + line + "\n")
	}
	return b.String()
}

var policyFlags = cli.ChangeFlags{
	Reason: cli.InAuditLog, DryRun: "check the policy and show the differences without applying it",
}

func newPolicyApply(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "apply FILE",
		Short: "Replace the access policy",
		Long: cli.Example(`
			mortise policy apply policy.yaml --dry-run
			mortise policy apply policy.yaml --yes --reason onboarding`) +
			`Replaces the policy with a YAML or JSON file ("-" for standard input), after showing
the credentials and grants that it adds and removes. A policy is rejected unless it
keeps your own credential an admin of the cluster. Revocations stay in force even if
the file omits them; see 'mortise policy unrevoke'.

Streams with a removed credential end at once, and their locks expire within one
session TTL. An identity that loses a grant keeps its holds until it releases them.
A superuser keeps all access until it is revoked, which the command warns about.
` + cli.ExitCodes(69, 77, 78),
		Args: cli.ExactArgs(1, "one file"),
	}
	c.ValidArgsFunction = cobra.FixedCompletions([]string{"yaml", "yml", "json"}, cobra.ShellCompDirectiveFilterFileExt)
	return a.Change(c, policyFlags, func(ctx context.Context, args []string) error {
		doc, err := a.readPolicy(args[0])
		if err != nil {
			return err
		}
		return a.changePolicy(ctx, false, func(current *placementv1.Policy) (*placementv1.Policy, error) {
			doc.Revoked = mergeRevoked(current.Revoked, doc.Revoked, nil)
			return doc, nil
		})
	})
}

// changePolicy shows and applies the result of edit, which receives a copy of the current policy, or an empty one.
// force allows it to revoke the keys of running nodes.
func (a app) changePolicy(
	ctx context.Context, force bool, edit func(*placementv1.Policy) (*placementv1.Policy, error),
) error {
	m, err := a.Map(ctx)
	if err != nil {
		return err
	}
	shown := m.Settings.GetPolicy()
	doc, err := edit(policy.AsWritten(cmp.Or(shown, new(placementv1.Policy))))
	if err != nil {
		return err
	}
	replace := func(s *placementv1.Settings) (*placementv1.Settings, error) {
		if now := s.GetPolicy(); !proto.Equal(now, shown) && !proto.Equal(policy.AsWritten(now), doc) {
			return nil, cli.Failf("", "%s: another admin has just changed the policy", a.Op)
		}
		return &placementv1.Settings{Policy: doc}, nil
	}
	checked, err := a.updateSettings(ctx, true, replace)
	if err != nil {
		return cli.WithHint(err, "mortise help policy")
	}
	if !force {
		if err := a.checkNodeKeys(ctx, mergeRevoked(doc.Revoked, nil, shown.GetRevoked()).GetKeys()); err != nil {
			return err
		}
	}
	change := policyChange{Digest: policy.Digest(doc), DryRun: a.DryRun,
		RemainingSuperusers: checked.RemainingSuperusers}
	change.Removed, change.Added = diffPolicies(shown, doc)
	for _, credential := range change.RemainingSuperusers {
		flag := "--san"
		if _, isToken := policy.ParseHash(credential); isToken {
			flag = "--token-hash"
		}
		a.Logf("warning: %s keeps all access, because auth.superusers lists it; to end that, run "+
			"mortise policy revoke %s '%[1]s'", credential, flag)
	}
	plan := "this will replace the policy"
	switch {
	case shown == nil:
		plan = "this will install the first policy, which denies all clients that it does not list"
	case proto.Equal(policy.AsWritten(shown), doc):
		return a.Printf(change, "policy %s is already in force", change.Digest)
	}
	if a.DryRun {
		return a.Printf(change, "%vdry run: nothing was changed", change)
	}
	if err := a.Confirm("%s", strings.TrimSpace(plan+"\n"+change.String())); err != nil {
		return err
	}
	if _, err := a.updateSettings(ctx, false, replace); err != nil {
		return cli.WithHint(err, "mortise help policy")
	}
	return a.Printf(change, "policy %s is in force", change.Digest)
}

// clusterPolicy returns the policy in force.
func (a app) clusterPolicy(ctx context.Context) (*placementv1.Policy, error) {
	m, err := a.Map(ctx)
	if doc := m.GetSettings().GetPolicy(); err != nil || doc != nil {
		return policy.AsWritten(doc), err
	}
	// The map lacks the policy also for callers that may not see it. An empty dry run tells the two cases apart.
	_, err = a.Driver.UpdateSettings(ctx,
		&placementv1.UpdateSettingsRequest{Settings: new(placementv1.Settings), DryRun: true})
	return nil, cmp.Or(err, cli.Errorf(cli.NotFound, "mortise help policy", "the cluster has no policy"))
}

func newPolicyShow(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show",
		Short: "Print the access policy",
		Long: cli.Example("mortise policy show") +
			`Prints the policy as YAML, or as JSON with -o json. 'mortise policy apply' accepts
both. The digest in the first line also appears in audit records. Only admins of the
cluster can read the policy.
` + cli.ExitCodes(66, 69, 77),
	}
	return a.Query(c, func(ctx context.Context, _ []string) error {
		doc, err := a.clusterPolicy(ctx)
		if err != nil {
			return err
		}
		var text strings.Builder
		if err := writePolicy(&text, doc); err != nil {
			return err
		}
		return a.Print(doc, text.String())
	})
}

// policyDecision is the result of policy test.
type policyDecision struct {
	// Identity is empty if none matches.
	Identity string
	Allowed  bool
	// Prefix is that of the grant that allows the verb.
	Prefix string
}

func newPolicyTest(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "test IDENTITY VERB NAME",
		Short: "Check whether the policy allows a verb on a name",
		Long: cli.Example(`
			mortise policy test payouts acquire payouts/7
			mortise policy test --file policy.yaml spiffe://example.org/payouts/api read ledger/1
			mortise policy test platform admin ""        # the whole cluster`) +
			`Evaluates the cluster's policy, or with --file a policy that is not applied yet, which
needs no cluster. IDENTITY is the name of an identity or a certificate's SAN. The exit
code is 0 if the verb is allowed and 77 if it is denied. Superusers are not considered.
` + cli.ExitCodes(66, 69, 77, 78),
		Args: cli.ExactArgs(3, "an identity, a verb and a name"),
	}
	file := c.Flags().String("file", "", "evaluate this file instead of the cluster's policy")
	_ = c.MarkFlagFilename("file") // fails only for unknown flags
	return a.Query(c, func(ctx context.Context, args []string) (err error) {
		subject, verb, name := args[0], policy.ParseVerb(args[1]), args[2]
		if verb == 0 {
			return cli.Usagef("mortise help policy", "the verb must be one of %s, got %q",
				strings.Join(policy.VerbNames, ", "), args[1])
		}
		var doc *placementv1.Policy
		if *file != "" {
			doc, err = a.readPolicy(*file)
		} else {
			doc, err = a.clusterPolicy(ctx)
		}
		if err != nil {
			return err
		}
		p, err := policy.Compile(doc)
		if err != nil {
			return fmt.Errorf("this build cannot evaluate the cluster's policy: %w", err)
		}
		d, text := decide(p, subject, verb, name)
		if err := a.Print(d, text); err != nil || d.Allowed {
			return err
		}
		return &cli.Error{Kind: cli.CommandStatus, Code: 77}
	})
}

// decide returns the decision and its explanation.
func decide(p *policy.Policy, subject string, verb policy.Verb, name string) (policyDecision, string) {
	id := p.ByName(subject)
	if id == nil && p.Revoked().Names([]string{subject}) {
		return policyDecision{}, fmt.Sprintf("denied: the certificates of %q are revoked", subject)
	}
	if id == nil {
		id, _ = p.ByCertificate([]string{subject})
	}
	if id == nil {
		return policyDecision{}, fmt.Sprintf("denied: no identity has the name or certificate %q", subject)
	}
	d := policyDecision{Identity: id.Name}
	d.Prefix, d.Allowed = id.GrantFor(verb, name)
	if d.Allowed {
		return d, fmt.Sprintf("allowed: %s has %v on the prefix %q", id.Name, verb, d.Prefix)
	}
	return d, fmt.Sprintf("denied: %s has %v on no prefix of %q", id.Name, verb, name)
}

func newPolicyToken(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "token [FILE]",
		Short: "Generate a static bearer token and its hash",
		Long: cli.Example(`
			mortise policy token payouts.token
			mortise policy token`) +
			`Generates a random token without contacting a cluster. Give the token to the client,
and list the hash in the policy: tokens: [{hash: "sha256:..."}]. The token cannot be
recovered from the hash.

With FILE, writes the token to a new file of mode 0600, for --auth-token-file, and
prints only the hash. Otherwise prints both; if standard output is a file, its mode
is first set to 0600.

Exit codes are 0, 1 and 2 (see 'mortise help exit-codes').
`,
		Args: cli.RangeArgs(0, 1, "at most one file"),
	}
	c.RunE = func(_ *cobra.Command, args []string) error {
		token := cli.NewToken()
		hash := policy.HashToken(token).String()
		if len(args) == 1 {
			if err := cli.CreateSecret(args[0], []byte(token+"\n")); err != nil {
				return err
			}
			return a.Print(cli.Object{"hash": hash}, hash)
		}
		if out, ok := a.Out.(*os.File); ok {
			if info, err := out.Stat(); err == nil && info.Mode().IsRegular() {
				if err := out.Chmod(0o600); err != nil {
					return cli.Failf("mortise policy token FILE", "%w", err)
				}
			}
		}
		return a.Printf(cli.Object{"token": token, "hash": hash}, "token: %s\nhash:  %s", token, hash)
	}
	return a.OutputFlag(c)
}
