package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// updateDocs merges the results in resultsDir into docsDir/benchmarks, and regenerates the charts there and the tables
// in docsDir/benchmarks.md.
func updateDocs(docsDir, resultsDir string) error {
	dir := filepath.Join(docsDir, "benchmarks")
	all, err := loadResults(dir, resultsDir)
	if err != nil {
		return err
	}
	old, err := os.ReadFile(dir + ".md")
	if err != nil {
		return err
	}
	page, err := fillTables(string(old), all)
	if err != nil {
		return err
	}
	for _, r := range rows {
		if res, ok := all[r.name]; ok {
			if err := r.save(res, dir); err != nil {
				return err
			}
		}
	}
	return os.WriteFile(dir+".md", []byte(page), 0o644)
}

// padding matches the alignment of a table, which only a terminal needs.
var padding = regexp.MustCompile(`( ) +|(---)-+`)

// fillTables replaces the text between the markers of each table. The page has the summary, the tables of the rows that
// are marked as published, and the charts of those rows with a CPU limit that have been measured.
func fillTables(page string, all results) (string, error) {
	tables := map[string]string{"summary": summary(all), "scale": ""}
	for _, r := range rows {
		res, ok := all[r.name]
		if !ok && !r.limited() {
			return "", fmt.Errorf("row %[1]s has no result: run `make bench ROWS=%[1]s`", r.name)
		}
		if r.published {
			tables[r.name] = r.table(res)
		}
		if ok && r.limited() {
			if !r.timeline {
				tables["scale"] += r.table(res) + r.ratios(res) + "\n"
			}
			if len(r.panels) > 0 {
				tables["scale"] += fmt.Sprintf("**%s**\n\n![%[1]s](benchmarks/%s.svg)\n\n", r.title, r.name)
			}
		}
	}
	for name, table := range tables {
		begin, end := "<!-- begin "+name+" -->", "<!-- end "+name+" -->"
		before, rest, _ := strings.Cut(page, begin)
		_, after, ok := strings.Cut(rest, end)
		if !ok {
			return "", fmt.Errorf("benchmarks.md must contain %s and then %s", begin, end)
		}
		page = before + begin + "\n\n" + padding.ReplaceAllString(table, "$1$2") + "\n" + end + after
	}
	return page, nil
}
