//go:build system

package lint

import (
	"encoding/json"
	"fmt"
	"go/build"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
)

// goRun is one run of golangci-lint, which handles one module for one platform.
type goRun struct{ module, os, arch string }

// golangciLint lints each file in its module, for the first platform that builds it.
func golangciLint(t *testing.T, tree string, files []string) (found string) {
	runs := map[goRun][]string{}
	for _, file := range files {
		if r, ok := goRunOf(t, tree, file); ok {
			runs[r] = append(runs[r], file)
		} else {
			found += file + ": no platform builds this file with the tag system, so it cannot be linted\n"
		}
	}
	for r, files := range runs {
		found += r.lint(t, tree, files)
	}
	return found
}

func goRunOf(t *testing.T, tree, file string) (goRun, bool) {
	module := path.Dir(file)
	for module != "." && !exists(tree, module+"/go.mod") {
		module = path.Dir(module)
	}
	for _, r := range []goRun{
		{module, "linux", runtime.GOARCH}, {module, "linux", "amd64"}, {module, "linux", "arm64"},
		{module, "darwin", "arm64"}, {module, "windows", "amd64"},
	} {
		platform := build.Default
		platform.GOOS, platform.GOARCH, platform.BuildTags = r.os, r.arch, []string{"system"}
		builds, err := platform.MatchFile(filepath.Join(tree, path.Dir(file)), path.Base(file))
		if err != nil {
			t.Fatal(err)
		}
		if builds {
			return r, true
		}
	}
	return goRun{}, false
}

// lint analyzes the packages of the files, and omits the findings in the other files of those packages. It names each
// package, because the pattern ./... skips testdata and hidden directories.
func (r goRun) lint(t *testing.T, tree string, files []string) (found string) {
	var packages []string
	for _, file := range files {
		packages = append(packages, absolute(t, tree, path.Dir(file)))
	}
	slices.Sort(packages)
	output := filepath.Join(t.TempDir(), "report.json")
	failure := findings(filepath.Join(tree, r.module), slices.Compact(packages),
		"env", "GOOS="+r.os, "GOARCH="+r.arch, tool(t, "golangci-lint"), "run", "--issues-exit-code", "0",
		"--config", absolute(t, tree, ".golangci.yaml"), "--output.json.path", output)
	if failure != "" {
		return failure
	}
	var report struct {
		Issues []struct {
			FromLinter, Text string
			Pos              token.Position
		}
	}
	data, err := os.ReadFile(output)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &report); err != nil {
		t.Fatal(err)
	}
	for _, issue := range report.Issues {
		// An error of the compiler in any file prevents the analysis.
		if issue.FromLinter == "typecheck" || slices.Contains(files, issue.Pos.Filename) {
			found += fmt.Sprintf("%s: %s (%s)\n", issue.Pos, issue.Text, issue.FromLinter)
		}
	}
	return found
}
