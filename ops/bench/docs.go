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
// docsDir/benchmarks.md.
func updateDocs(docsDir, resultsDir string) error {
	dir := filepath.Join(docsDir, "benchmarks")
	all, err := loadResults(resultsDir)
	if err != nil {
		return err
	}
	if err := all.checkOneBuild(); err != nil {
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
	for _, r := range publishedRows() {
		if err := r.save(all[r.name], dir); err != nil {
			return err
		}
	}
	return os.WriteFile(dir+".md", []byte(page), 0o644)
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

// fillTables replaces the text between the markers of each table. The page has the summaries, and the published
// columns of each row.
func fillTables(page string, all results) (string, error) {
	tables := map[string]string{"summary": summary(all) + "\nMeasured with Mortise " + all.builds() + ".\n"}
	tables["sdks"] = sdkSummary(all)
	for _, r := range rows {
		if len(r.published) > 0 && len(all[r.name].Samples) > 0 {
			r.columns = r.published
			tables[r.name] = r.table(all[r.name]) + r.ratios(all[r.name])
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
