// Package sample lets the flag -short select a few tests of a package of system tests. Those tests are the package's
// sample. The other tests are not skipped but omitted, so a skipped test still means that a requirement is missing.
//
// A test joins the sample with a declaration in its package:
//
//	var _ = sample.Add(TestPowerLoss)
//
// The gate runs most samples (see ops/test/README.md). A test in the gate must pass on a busy machine, so it may depend
// neither on a short TTL nor on a latency.
package sample

import (
	"flag"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

var (
	omit = flag.Bool("omit-sample", false, "omit the tests that -short selects, because another suite runs them")

	// patterns has an alternative of -run or -skip for each test of the sample.
	patterns []string
)

// Add adds top-level tests to the sample. The result allows a call in a variable declaration, which precedes TestMain.
func Add(tests ...func(*testing.T)) struct{} {
	for _, test := range tests {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		patterns = append(patterns, "^"+name[strings.LastIndex(name, ".")+1:]+"$")
	}
	return struct{}{}
}

// Select applies -short and -omit-sample to the selection of tests. TestMain must call Select before m.Run, as
// cluster.Main does. The flag -run overrides the selection of -short. A package without a sample runs all its tests.
func Select() {
	flag.Parse()
	if len(patterns) == 0 {
		return
	}
	sample := strings.Join(patterns, "|")
	if testing.Short() && get("test.run") == "" {
		set("test.run", sample)
	}
	if *omit {
		set("test.skip", strings.TrimPrefix(get("test.skip")+"|"+sample, "|"))
	}
}

func get(name string) string { return flag.Lookup(name).Value.String() }

func set(name, value string) {
	if err := flag.Set(name, value); err != nil {
		panic(err)
	}
}
