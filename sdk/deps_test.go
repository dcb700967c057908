package mortise

import (
	"os/exec"
	"strings"
	"testing"
)

// TestDependencies checks the SDK's transitive imports against an allowlist.
func TestDependencies(t *testing.T) {
	allowed := map[string]string{
		"github.com/mortise-lock/mortise/sdk":                "the SDK itself",
		"github.com/mortise-lock/mortise/proto/mortise/lock": "the wire contract",
		"github.com/mortise-lock/mortise/proto/internal":     "the encoding of frames",
		"github.com/mortise-lock/mortise/proto/reason":       "error reason codes",
		"github.com/mortise-lock/mortise/proto/fast":         "the backend interface of the fast tier",
		"github.com/mortise-lock/mortise/proto/rpc":          "dial options",
		"github.com/mortise-lock/mortise/proto/strictonly":   "name patterns, for an external fast backend",
		"github.com/mortise-lock/mortise/proto/bootclock":    "the lease clock",
		"github.com/mortise-lock/mortise/proto/pki":          "parsing of certificates",
		"google.golang.org/grpc":                             "the transport",
		"google.golang.org/protobuf":                         "the encoding",
		"google.golang.org/genproto/googleapis/rpc":          "status details, imported by grpc",
		"golang.org/x/net":                                   "HTTP/2, imported by grpc",
		"golang.org/x/text":                                  "imported by x/net",
		"golang.org/x/sys":                                   "CLOCK_BOOTTIME; imported by grpc, too",
	}
	for _, pkg := range []string{".", "./fence"} {
		out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f",
			"{{if not .Standard}}{{.ImportPath}}{{end}}", pkg).CombinedOutput()
		if err != nil {
			t.Fatalf("go list: %v: %s", err, out)
		}
		for _, p := range strings.Fields(string(out)) {
			ok := false
			for a := range allowed {
				ok = ok || p == a || strings.HasPrefix(p, a+"/")
			}
			if !ok || strings.Contains(p, "mortisetest") {
				t.Errorf("%s imports %s, which is not in the allowlist", pkg, p)
			}
		}
	}
}
