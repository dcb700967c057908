package lint

import (
	"go/token"
	"slices"
	"strings"
	"testing"
)

// importRule lists the other parts of this module that a top-level directory may import.
type importRule struct {
	allowed []string // directories, including their subdirectories
	reason  string
}

// importRules is keyed by top-level directory. The rules apply to tests too.
var importRules = map[string]importRule{
	"proto": {nil, "the wire protocol must be usable on its own"},
	"shard": {
		nil, "the state machine must behave identically on all replicas, regardless of changes to other packages",
	},
	"placement": {[]string{"proto", "shard"}, "planning must not depend on how nodes and gateways execute a plan"},
	"node":      {[]string{"proto", "shard", "placement"}, "a node must not depend on its clients"},
	"gateway": {
		[]string{"proto", "shard", "placement"},
		"a gateway reaches nodes only through RPCs, so that it can run standalone",
	},
	"sdk": {[]string{"proto"}, "applications must not link the server"},
	"ops": {
		[]string{"proto", "shard", "placement", "node", "gateway", "sdk"},
		"binaries and system tests assemble all other parts",
	},
}

func TestImportRules(t *testing.T) {
	for _, p := range goList(t, "./...") {
		from := topDir(p.ImportPath)
		rule, ok := importRules[from]
		if !ok {
			t.Errorf("%s: unknown top-level directory %q; move the package under an existing one", p.ImportPath, from)
			continue
		}
		for _, to := range append(p.testImports(), p.Imports...) {
			if topDir(to) == "" || topDir(to) == from {
				continue
			}
			dir := strings.TrimPrefix(to, module+"/")
			if !slices.ContainsFunc(rule.allowed, func(m string) bool {
				return dir == m || strings.HasPrefix(dir, m+"/")
			}) {
				t.Errorf("%s imports %s, but %s/ may import only %v from this module: %s",
					p.ImportPath, to, from, rule.allowed, rule.reason)
			}
		}
	}
}

// sdkModules maps the SDK's allowed non-test dependencies to their purpose. Applications inherit them.
var sdkModules = map[string]string{
	"google.golang.org/grpc":                    "the session stream",
	"google.golang.org/protobuf":                "the wire contract",
	"google.golang.org/genproto/googleapis/rpc": "gRPC's status details; required by grpc",
	"golang.org/x/net":                          "HTTP/2 of grpc",
	"golang.org/x/sys":                          "required by grpc; CLOCK_BOOTTIME",
	"golang.org/x/text":                         "required by x/net",
}

// redisModules are the further dependencies of sdk/redislock, which no other package of the SDK may import.
var redisModules = map[string]string{
	"github.com/redis/go-redis/v9": "the Redis client",
	"github.com/cespare/xxhash/v2": "the choice of a primary; also required by go-redis",
	"go.uber.org/atomic":           "required by go-redis",
}

func TestSDKFootprint(t *testing.T) {
	const redislock = module + "/sdk/redislock"
	args := []string{"-deps"}
	for _, p := range goList(t, "./sdk/...") {
		if p.ImportPath != redislock {
			args = append(args, p.ImportPath)
		}
	}
	checkModules(t, "the SDK", goList(t, args...), sdkModules, nil)
	checkModules(t, "sdk/redislock", goList(t, "-deps", redislock), sdkModules, redisModules)
}

// checkModules requires every external package in deps to belong to a module in one of the allowlists.
func checkModules(t *testing.T, importer string, deps []goPackage, allowed, alsoAllowed map[string]string) {
	for _, p := range deps {
		if p.Standard || p.Module == nil || p.Module.Path == module {
			continue
		}
		if allowed[p.Module.Path] == "" && alsoAllowed[p.Module.Path] == "" {
			t.Errorf("%s imports %s of module %s, which applications would inherit: remove the import, or justify it "+
				"in the allowlist", importer, p.ImportPath, p.Module.Path)
		}
	}
}

// forbiddenSymbols lists, by top-level directory, the symbols of importable packages that it must not use,
// with the reason.
var forbiddenSymbols = map[string]map[string]string{
	"gateway": {
		module + "/shard.Machine":           "a gateway routes; it never holds lock state",
		module + "/shard.New":               "a gateway routes; it never holds lock state",
		module + "/shard.Restore":           "a gateway routes; it never holds lock state",
		module + "/shard.Batch":             "only leaders create log entries",
		module + "/shard.DecodeBatch":       "only replicas decode log entries",
		module + "/placement.Machine":       "a gateway follows the map; it never changes it",
		module + "/placement.NewMachine":    "a gateway follows the map; it never changes it",
		module + "/placement.EncodeCommand": "only the meta shard's leader proposes map changes",
	},
}

func TestForbiddenSymbols(t *testing.T) {
	for _, f := range goFiles(t) {
		banned := forbiddenSymbols[strings.Split(f.path, "/")[0]]
		if banned == nil || f.test {
			continue
		}
		f.uses(func(name string, pos token.Pos) {
			if why, ok := banned[name]; ok {
				t.Errorf("%s: %s is forbidden in this directory: %s", position(pos), name, why)
			}
		})
	}
}
