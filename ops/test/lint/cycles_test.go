package lint

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	typescriptImport = regexp.MustCompile(`(?:from |import[ (])"(\.[^"]*)\.js"`)
	pythonImport     = regexp.MustCompile(`(?m)^ *from \.(\.*)([\w.]*) import (\([^)]*|.*)`)
	identifier       = regexp.MustCompile(`\w+`)
)

// These functions return the files that a source may import, relative to its directory.

func typescriptImports(source string) (files []string) {
	for _, m := range typescriptImport.FindAllStringSubmatch(source, -1) {
		files = append(files, m[1]+".ts")
	}
	return files
}

func pythonImports(source string) (files []string) {
	for _, m := range pythonImport.FindAllStringSubmatch(source, -1) {
		from := strings.Repeat("../", len(m[1])) + strings.ReplaceAll(m[2], ".", "/")
		files = append(files, from+".py")
		for _, name := range identifier.FindAllString(m[3], -1) { // each may be a module
			files = append(files, path.Join(from, name+".py"))
		}
	}
	return files
}

// TestNoImportCycles keeps the modules of the SDKs readable in order, so an import of only a type counts too.
func TestNoImportCycles(t *testing.T) {
	for _, sdk := range []struct {
		dir, extension string
		imports        func(string) []string
	}{{"sdk/typescript/src", ".ts", typescriptImports}, {"sdk/python/src", ".py", pythonImports}} {
		graph, repository := map[string][]string{}, os.DirFS(root)
		err := fs.WalkDir(repository, sdk.dir, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(file) != sdk.extension {
				return err
			}
			source, err := fs.ReadFile(repository, file)
			for _, imported := range sdk.imports(string(source)) {
				graph[file] = append(graph[file], path.Join(path.Dir(file), imported))
			}
			return err
		})
		if err != nil || len(graph) == 0 {
			t.Fatalf("found no imports in %s (%v)", sdk.dir, err)
		}
		for _, cycle := range findCycles(graph) {
			t.Errorf("import cycle: %s; move what the modules share, or declare an interface where it is used",
				strings.Join(cycle, " -> "))
		}
	}
}

func findCycles(graph map[string][]string) (cycles [][]string) {
	visited := map[string]bool{}
	var visit func(trail []string, file string)
	visit = func(trail []string, file string) {
		if i := slices.Index(trail, file); i >= 0 {
			cycles = append(cycles, append(slices.Clone(trail[i:]), file))
		} else if !visited[file] {
			visited[file] = true
			for _, imported := range graph[file] {
				visit(append(trail, file), imported)
			}
		}
	}
	for _, file := range slices.Sorted(maps.Keys(graph)) {
		visit(nil, file)
	}
	return cycles
}
