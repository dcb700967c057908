package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/placement/policy"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

func newPolicy(a *app) *cobra.Command {
	c := group("policy", "Control which identities may use which locks", "admin", `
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
See docs/access.md for bearer tokens, OIDC, and the way back from a lock-out.
`
	return c
}

// policyChange is the JSON output of the commands that change the policy.
type policyChange struct {
	Digest  string   `json:"digest"`
	DryRun  bool     `json:"dry_run"`
	Added   []string `json:"added"`
	Removed []string `json:"removed"`
	// RemainingSuperusers are the credentials whose access the change fails to reduce.
	RemainingSuperusers []string `json:"remaining_superusers"`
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

// policyFlags holds the flags of the commands that change the policy.
type policyFlags struct {
	yes, dryRun bool
	force       bool // revoke the keys of running nodes
	reason      string
}

func addPolicyFlags(c *cobra.Command) *policyFlags {
	f := new(policyFlags)
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "check the policy and show the differences without applying it")
	c.Flags().StringVar(&f.reason, "reason", "", "reason, recorded in the gateway's audit log")
	c.Flags().BoolVar(&f.yes, "yes", false, yesUsage)
	return f
}

func newPolicyApply(a *app) *cobra.Command {
	c := a.outputFlags(&cobra.Command{
		Use:   "apply FILE",
		Short: "Replace the access policy",
		Long: example(`
			mortise policy apply policy.yaml --dry-run
			mortise policy apply policy.yaml --yes --reason onboarding`) +
			`Replaces the policy with a YAML or JSON file ("-" for standard input), after showing
the credentials and grants that it adds and removes. A policy is rejected unless it
keeps your own credential an admin of the cluster. Revocations stay in force even if
the file omits them; see 'mortise policy unrevoke'.

Streams with a removed credential end at once, and their locks expire within one
session TTL. An identity that loses a grant keeps its holds until it releases them.
A superuser keeps all access until it is revoked, which the command warns about.
` + exitCodesHelp(69, 77, 78),
		Args: exactArgs(1, "one file"),
	})
	c.ValidArgsFunction = cobra.FixedCompletions([]string{"yaml", "yml", "json"}, cobra.ShellCompDirectiveFilterFileExt)
	f := addPolicyFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doc, err := a.readPolicy(args[0])
		if err != nil {
			return err
		}
		return a.changePolicy(cmd, f, func(current *placementv1.Policy) (*placementv1.Policy, error) {
			doc.Revoked = mergeRevoked(current.Revoked, doc.Revoked, nil)
			return doc, nil
		})
	}
	return c
}

// changePolicy shows and applies the result of edit, which receives a copy of the current policy, or an empty one.
func (a *app) changePolicy(
	cmd *cobra.Command, f *policyFlags, edit func(*placementv1.Policy) (*placementv1.Policy, error),
) error {
	ctx, op := cmd.Context(), "policy "+cmd.Name()
	m, err := a.placementMap(ctx, op)
	if err != nil {
		return err
	}
	shown := m.Settings.GetPolicy()
	doc, err := edit(policy.AsWritten(cmp.Or(shown, new(placementv1.Policy))))
	if err != nil {
		return err
	}
	checked, err := a.replacePolicy(ctx, op, shown, doc, f.reason, true)
	if err != nil {
		return err
	}
	if !f.force {
		if err := a.checkNodeKeys(ctx, op, mergeRevoked(doc.Revoked, nil, shown.GetRevoked()).GetKeys()); err != nil {
			return err
		}
	}
	change := policyChange{Digest: policy.Digest(doc), DryRun: f.dryRun}
	change.Removed, change.Added = diffPolicies(shown, doc)
	change.RemainingSuperusers = append([]string{}, checked.RemainingSuperusers...)
	for _, credential := range change.RemainingSuperusers {
		flag := "--san"
		if _, isToken := policy.ParseHash(credential); isToken {
			flag = "--token-hash"
		}
		a.logf("warning: %s keeps all access, because auth.superusers lists it; to end that, run "+
			"mortise policy revoke %s '%[1]s'", credential, flag)
	}
	plan := "this will replace the policy"
	switch {
	case shown == nil:
		plan = "this will install the first policy, which denies all clients that it does not list"
	case proto.Equal(policy.AsWritten(shown), doc):
		return a.printResult(change, "policy "+change.Digest+" is already in force")
	}
	if f.dryRun {
		return a.printResult(change, change.String()+"dry run: nothing was changed")
	}
	if err := a.confirm(cmd, f.yes, strings.TrimSpace(plan+"\n"+change.String())); err != nil {
		return err
	}
	if _, err := a.replacePolicy(ctx, op, shown, doc, f.reason, false); err != nil {
		return err
	}
	return a.printResult(change, "policy "+change.Digest+" is in force")
}

// replacePolicy installs doc, unless another admin has changed the policy since the user saw it.
func (a *app) replacePolicy(
	ctx context.Context, op string, shown, doc *placementv1.Policy, reason string, dryRun bool,
) (*placementv1.UpdateSettingsResponse, error) {
	r, err := a.updateSettings(ctx, op, reason, dryRun, func(s *placementv1.Settings) (*placementv1.Settings, error) {
		if now := s.GetPolicy(); !proto.Equal(now, shown) && !proto.Equal(policy.AsWritten(now), doc) {
			return nil, &Error{
				Err: errors.New(op + ": another admin has just changed the policy"), Next: "mortise policy show",
			}
		}
		return &placementv1.Settings{Policy: doc}, nil
	})
	return r, withHint(err, "mortise help policy")
}

// clusterPolicy returns the policy in force.
func (a *app) clusterPolicy(ctx context.Context, op string) (*placementv1.Policy, error) {
	m, err := a.placementMap(ctx, op)
	if doc := m.GetSettings().GetPolicy(); err != nil || doc != nil {
		return policy.AsWritten(doc), err
	}
	// The map lacks the policy also for callers that may not see it. An empty dry run tells the two cases apart.
	if _, err := callPlacement(ctx, a, op,
		&placementv1.UpdateSettingsRequest{Settings: new(placementv1.Settings), Actor: currentUser(), DryRun: true},
		placementv1.PlacementServiceClient.UpdateSettings); err != nil {
		return nil, err
	}
	return nil, &Error{Kind: NotFound, Err: errors.New("the cluster has no policy"), Next: "mortise help policy"}
}

func newPolicyShow(a *app) *cobra.Command {
	return a.outputFlags(&cobra.Command{
		Use:   "show",
		Short: "Print the access policy",
		Long: example("mortise policy show") +
			`Prints the policy as YAML, or as JSON with -o json. 'mortise policy apply' accepts
both. The digest in the first line also appears in audit records. Only admins of the
cluster can read the policy.
` + exitCodesHelp(66, 69, 77),
		Args: exactArgs(0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := a.clusterPolicy(cmd.Context(), "policy show")
			if err != nil {
				return err
			}
			if a.output == "json" {
				return a.printJSON(doc, "  ")
			}
			return writePolicy(a.Out, doc)
		},
	})
}

// policyDecision is the JSON output of policy test.
type policyDecision struct {
	// Identity is empty if none matches.
	Identity string `json:"identity"`
	Allowed  bool   `json:"allowed"`
	// Prefix is that of the grant that allows the verb.
	Prefix string `json:"prefix"`
}

func newPolicyTest(a *app) *cobra.Command {
	var file string
	c := a.outputFlags(&cobra.Command{
		Use:   "test IDENTITY VERB NAME",
		Short: "Check whether the policy allows a verb on a name",
		Long: example(`
			mortise policy test payouts acquire payouts/7
			mortise policy test --file policy.yaml spiffe://example.org/payouts/api read ledger/1
			mortise policy test platform admin ""        # the whole cluster`) +
			`Evaluates the cluster's policy, or with --file a policy that is not applied yet, which
needs no cluster. IDENTITY is the name of an identity or a certificate's SAN. The exit
code is 0 if the verb is allowed and 77 if it is denied. Superusers are not considered.
` + exitCodesHelp(66, 69, 77, 78),
		Args: exactArgs(3, "an identity, a verb and a name"),
	})
	c.Flags().StringVar(&file, "file", "", "evaluate this file instead of the cluster's policy")
	_ = c.MarkFlagFilename("file") // fails only for unknown flags
	c.RunE = func(cmd *cobra.Command, args []string) (err error) {
		subject, verb, name := args[0], policy.ParseVerb(args[1]), args[2]
		if verb == 0 {
			return usagef("mortise help policy", "the verb must be one of %s, got %q",
				strings.Join(policy.VerbNames, ", "), args[1])
		}
		var doc *placementv1.Policy
		if file != "" {
			doc, err = a.readPolicy(file)
		} else {
			doc, err = a.clusterPolicy(cmd.Context(), "policy test")
		}
		if err != nil {
			return err
		}
		p, err := policy.Compile(doc)
		if err != nil {
			return &Error{Err: fmt.Errorf("this build cannot evaluate the cluster's policy: %w", err)}
		}
		d, text := decide(p, subject, verb, name)
		if err := a.printResult(d, text); err != nil || d.Allowed {
			return err
		}
		return &Error{Kind: CommandStatus, Code: 77}
	}
	return c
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
	if d.Prefix, d.Allowed = id.GrantFor(verb, name); d.Allowed {
		return d, fmt.Sprintf("allowed: %s has %v on the prefix %q", id.Name, verb, d.Prefix)
	}
	return d, fmt.Sprintf("denied: %s has %v on no prefix of %q", id.Name, verb, name)
}

// newToken returns a random bearer token. Its prefix is for secret scanners.
func newToken() string { return "mortise_" + strings.ToLower(rand.Text()) }

func newPolicyToken(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "token [FILE]",
		Short: "Generate a static bearer token and its hash",
		Long: example(`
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
		Args: func(cmd *cobra.Command, args []string) error {
			return exactArgs(min(len(args), 1), "at most one file")(cmd, args)
		},
		RunE: func(_ *cobra.Command, args []string) error {
			token := newToken()
			hash := policy.HashToken(token).String()
			if len(args) == 1 {
				if err := createSecret(args[0], []byte(token+"\n")); err != nil {
					return &Error{Err: err}
				}
				return a.printResult(map[string]string{"hash": hash}, hash)
			}
			if out := asFile(a.Out); out != nil {
				if info, err := out.Stat(); err == nil && info.Mode().IsRegular() {
					if err := out.Chmod(0o600); err != nil {
						return &Error{Err: err, Next: "mortise policy token FILE"}
					}
				}
			}
			return a.printResult(map[string]string{"token": token, "hash": hash}, "token: "+token+"\nhash:  "+hash)
		},
	}
	c.Flags().StringVarP(&a.output, "output", "o", "table", "output format: table or json")
	return c
}
