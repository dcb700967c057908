package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// updateDocs copies the results in resultsDir to docsDir/benchmarks, and regenerates the charts there and the tables in
// the pages that quote them.
func updateDocs(docsDir, resultsDir string) error {
	dir := filepath.Join(docsDir, "benchmarks")
	all, err := loadResults(resultsDir)
	if err != nil {
		return err
	}
	if err := all.checkOneBuild(); err != nil {
		return err
	}
	for _, r := range publishedRows() {
		if err := r.save(all[r.name], dir); err != nil {
			return err
		}
	}
	if err := saveReadmeChart(all, filepath.Join(dir, "throughput.svg")); err != nil {
		return err
	}
	for name, tables := range all.pages() {
		file := filepath.Join(docsDir, name)
		old, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		page, err := fillTables(string(old), tables)
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		if err := os.WriteFile(file, []byte(page), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// checkOneBuild requires that every published row was measured with the binary of the latest result.
func (all results) checkOneBuild() error {
	var latest result
	for _, res := range all {
		if res.Date.After(latest.Date) {
			latest = res
		}
	}
	var missing []string
	for _, r := range publishedRows() {
		if res, ok := all[r.name]; !ok || res.Binary != latest.Binary {
			missing = append(missing, r.name)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("the published results must be of one build: run `make bench ROWS=%s`",
			strings.Join(missing, ","))
	}
	return nil
}

// builds names the versions of Mortise that the results were measured with.
func (all results) builds() string {
	var versions []string
	for _, res := range all {
		for label, version := range res.Versions {
			if strings.HasPrefix(label, mortise.name) {
				versions = append(versions, "`"+version+"`")
			}
		}
	}
	slices.Sort(versions)
	return strings.Join(slices.Compact(versions), ", ")
}

// padding matches the alignment of a table, which only a terminal needs.
var padding = regexp.MustCompile(`( ) +|(---)-+`)

// pages returns the generated tables by page and marker. The pages' paths are relative to docs/reference.
func (all results) pages() map[string]map[string]string {
	tables := map[string]string{"build": "Measured with Mortise " + all.builds() + ".\n"}
	for _, s := range summaries {
		tables[s.name] = s.table(all)
	}
	tables["sdks"], tables["fast"], tables["target"] = sdkSummary(all), fastTable(all), targetVerdict(all["target"])
	for _, r := range rows {
		if len(r.published) > 0 && len(all[r.name].Samples) > 0 {
			r.columns = r.published
			tables[r.name] = r.report(all[r.name])
		}
	}
	floorTable := tables["floor"]
	delete(tables, "floor")
	return map[string]map[string]string{
		"benchmarks.md":             tables,
		"../operate/sizing.md":      {"cpu": sizingTable(all), "idle": idleTable(all)},
		"../../README.md":           {"throughput": readmeSentence(all)},
		"../../ops/bench/README.md": {"floor": floorTable},
	}
}

// fillTables replaces the text between the markers of each table.
func fillTables(page string, tables map[string]string) (string, error) {
	for name, table := range tables {
		begin, end := "<!-- begin "+name+" -->", "<!-- end "+name+" -->"
		before, rest, _ := strings.Cut(page, begin)
		_, after, ok := strings.Cut(rest, end)
		if !ok {
			return "", fmt.Errorf("the page must contain %s and then %s", begin, end)
		}
		page = before + begin + "\n\n" + padding.ReplaceAllString(table, "$1$2") + "\n" + end + after
	}
	return page, nil
}
