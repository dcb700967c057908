package lint

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// pure lists the deterministic packages. They receive time, randomness and I/O as inputs, so that the
// simulator can run them.
var pure = []string{
	"shard",
	"shard/internal/slab",
	"placement",
	"placement/locality",
	"placement/driver/controller",
	"internal/observe/diagnosis",
	"placement/driver/executor",
	"internal/observe/health",
	"internal/observe/history",
	"placement/load",
	"placement/driver/planner",
	"internal/tenancy/policy",
	"internal/tenancy/limit",
	"internal/tenancy/quota",
	"ops/test/placementsim",
	"internal/sketch",
	"node/worker",
	"node/fastlock",
	"node/lease",
	"node/raftgroup",
	"node/stoprule",
	"node/eventloop",
	"node/exchange",
	"node/lifecycle",
	"node/peerrpc",
	"gateway/core",
	"gateway/core/internal/admit",
	"gateway/core/internal/route",
	"gateway/core/internal/timer",
	"sdk/core",
	"internal/network/peertable",
	"internal/tenancy/share",
}

// contracts lists packages of types, interfaces and pure functions. Pure packages may import these, proto and
// each other.
var contracts = []string{
	"internal/proto/mortise/node/v1",
	"internal/proto/mortise/placement/v1",
	"node/logstore",
	"gateway/inbox",
	"gateway/sessiontoken",
	"shard/internal/indexhash", // randomly keyed like a Go map, and with equally unobservable results
}

// impureSymbols maps the symbols that pure packages must not use to the alternative.
var impureSymbols = map[string]string{
	"time.Now":       "take the time as an argument",
	"time.Since":     "take the time as an argument and subtract",
	"time.Until":     "take the time as an argument and subtract",
	"time.After":     "return the next deadline",
	"time.AfterFunc": "return the next deadline",
	"time.NewTimer":  "return the next deadline",
	"time.NewTicker": "return the next deadline",
	"time.Tick":      "return the next deadline",
	"time.Sleep":     "return the next deadline",
	"fmt.Print":      "return log records as effects",
	"fmt.Printf":     "return log records as effects",
	"fmt.Println":    "return log records as effects",
}

// impureImports maps the packages that pure packages must not import, including their subpackages, to the
// alternative.
var impureImports = map[string]string{
	"os":                                 "return an effect and let the caller do the I/O",
	"net":                                "return an effect and let the caller do the I/O",
	"syscall":                            "return an effect and let the caller do the I/O",
	"golang.org/x/sys":                   "return an effect and let the caller do the I/O",
	"golang.org/x/net":                   "return an effect and let the caller do the I/O",
	module + "/proto/bootclock":          "take the time as an argument",
	"io/ioutil":                          "return an effect and let the caller do the I/O",
	"log":                                "return log records as effects",
	"math/rand":                          "take random numbers as an argument",
	"crypto/rand":                        "take random numbers as an argument",
	"hash/maphash":                       "its seed differs per process; use a fixed hash",
	"google.golang.org/grpc/credentials": "return an effect and let the caller do the I/O",
}

// Exceptions to impureImports. Of package net, only the listed functions are allowed.
var (
	allowedImports  = map[string]bool{"net": true, "net/netip": true, "net/url": true}
	allowedNetFuncs = []string{"net.SplitHostPort", "net.JoinHostPort", "net.ParseIP"}
)

func TestPurePackages(t *testing.T) {
	for _, f := range goFiles(t) {
		if f.test || f.generated || !slices.Contains(pure, f.dir()) {
			continue
		}
		for _, im := range f.ast.Imports {
			path := strings.Trim(im.Path.Value, `"`)
			for b, instead := range impureImports {
				if (path == b || strings.HasPrefix(path, b+"/")) && !allowedImports[path] {
					t.Errorf("%s: package %s is pure and may not import %s: %s",
						position(im.Pos()), f.dir(), path, instead)
				}
			}
			dir, ours := strings.CutPrefix(path, module+"/")
			if ours && topDir(path) != "proto" && !slices.Contains(pure, dir) && !slices.Contains(contracts, dir) {
				t.Errorf("%s: package %s is pure and may not import %s, which is listed in neither pure nor contracts",
					position(im.Pos()), f.dir(), dir)
			}
		}
		f.uses(func(name string, pos token.Pos) {
			if instead, ok := impureSymbols[name]; ok {
				t.Errorf("%s: package %s is pure and may not use %s: %s", position(pos), f.dir(), name, instead)
			}
			if strings.HasPrefix(name, "net.") && !slices.Contains(allowedNetFuncs, name) {
				t.Errorf("%s: package %s is pure and may not use %s: return an effect and let the caller do the I/O",
					position(pos), f.dir(), name)
			}
		})
		ast.Inspect(f.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: package %s is pure and may not start a goroutine: return an effect",
					position(n.Pos()), f.dir())
			case *ast.SelectStmt:
				t.Errorf("%s: package %s is pure and may not use select: take events as arguments",
					position(n.Pos()), f.dir())
			}
			return true
		})
	}
	for _, dir := range slices.Concat(pure, contracts) {
		if !slices.ContainsFunc(goFiles(t), func(f goFile) bool { return f.dir() == dir }) {
			t.Errorf("the rule names %s, which does not exist", dir)
		}
	}
}
