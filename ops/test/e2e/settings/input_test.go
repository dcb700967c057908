//go:build system

package settings

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

const byteOrderMark = "\ufeff"

func TestInput(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := start(t)
	t.Run("RevokedTokenFile", c.revokedTokenFile)
	t.Run("StrictOnlyPrefix", c.strictOnlyPrefix)
	t.Run("PinPattern", c.pinPattern)
	t.Run("Quotas", c.quotaInput)
	t.Run("MarkedFiles", c.markedFiles)
	t.Run("LargeFiles", c.largeFiles)
}

// asUTF16 encodes text as Windows PowerShell does for a redirection.
func asUTF16(text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(byteOrderMark + text)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return string(b)
}

func (c testCluster) revokedTokenFile(t *testing.T) {
	const token = fixture.PayoutsToken
	use := "lock ls payouts/ --auth-token-file " + c.Write(t, "clean.token", token)
	hash := policy.HashToken(token).String()
	for _, text := range []string{byteOrderMark + token + "\r\n", asUTF16(token + "\r\n"), " " + token + " \n\n"} {
		c.CLIAs(t, "", use, 0, "")
		c.run(t, "policy revoke --yes --token-file "+c.Write(t, "leaked.token", text), 0, "is in force")
		c.CLIAs(t, "", use, 77, "revoked")
		c.run(t, "policy unrevoke --yes --token-hash "+strings.ToUpper(hash), 0, "is in force")
	}
	c.run(t, "policy revoke --yes --token-file "+c.Write(t, "leaked.token", `"`+token+`"`), 78, "in quotes")
	c.run(t, "policy revoke --yes --token-file "+c.Write(t, "leaked.token", hash), 2, "--token-hash")
	c.run(t, "policy revoke --yes --token-file "+c.Write(t, "leaked.token", "TOKEN="+token), 0, "matches no identity")
	c.run(t, "policy revoke --yes --san Payouts", 0, "matches no identity")
}

func (c testCluster) strictOnlyPrefix(t *testing.T) {
	c.run(t, "strict-only add --yes billing/", 2, `write "billing/*"`)
	c.run(t, "strict-only add --yes billing", 0, "matches one lock")
	c.run(t, "strict-only add --yes ^billing/.*", 0, "only * is special")

	// A stored pattern keeps its meaning, and can be removed.
	stored := &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: []string{"billing/"}}}
	e2e.Must(c.Placement().UpdateSettings(t.Context(),
		&placementv1.UpdateSettingsRequest{Settings: stored, Actor: "test"}))(t)
	c.run(t, "strict-only add --yes ledger/*", 0, "billing/\n")
	c.run(t, "lock run --tier fast billing/pay -- true", 0, "")
	c.run(t, "strict-only rm --yes billing/", 0, "ledger/*")
}

func (c testCluster) pinPattern(t *testing.T) {
	region := c.Status().Map.Pins[0].Region
	c.run(t, "pin set --yes ledger/* "+region, 2, `"ledger/" covers`)
	e2e.Must(c.Placement().SetPin(t.Context(),
		&placementv1.SetPinRequest{Prefix: "a*", Region: region, Actor: "test"}))(t)
	c.run(t, "pin set --yes --survive Zone a* "+region, 0, "")
	c.run(t, "pin rm --yes a*", 0, "")
}

func (c testCluster) quotaInput(t *testing.T) {
	c.run(t, "quota set --yes name billing/ --rate 5", 2, `write "billing/*"`)
	c.run(t, "quota set --yes client Payouts --rate 5", 0, "matches no identity")
	out := c.run(t, "quota set --yes Prefix billing/ --rate 010 --max-min-hold 7d", 0, "")
	e2e.RequireMatch(t, out, `billing/ +10 +10 .* 168h`)
}

func (c testCluster) markedFiles(t *testing.T) {
	export := c.stdout(t, "cluster export -")
	for _, encode := range []func(string) string{asUTF16, func(text string) string { return byteOrderMark + text }} {
		c.run(t, "policy apply "+c.Write(t, "policy.yaml", encode(c.Policy)), 0, "already in force")
		// The prompt shows that the export was understood.
		c.run(t, "server init --from "+c.Write(t, "export.json", encode(export)), 2, "and an access policy")
	}
}

func (c testCluster) largeFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "large")
	write(t, filepath.Dir(file), "large", "")
	for _, tt := range []struct {
		line   string
		size   int64
		status int
	}{
		{"policy apply", 40 << 20, 78}, {"team check", 40 << 20, 78}, {"policy revoke --token-file", 600 << 20, 78},
		{"server init --from", 600 << 20, 2},
	} {
		e2e.Must(0, os.Truncate(file, tt.size))(t)
		c.run(t, tt.line+" "+file, tt.status, "larger than the limit")
	}
	dense := fmt.Sprintf(`{"settings": {"policy": {"identities": [%s{}]}}}`, strings.Repeat("{},", 1<<20))
	c.CLIAs(t, cluster.Admin, "server init --from "+c.Write(t, "dense.json", dense), 2, "must have at most")
}
