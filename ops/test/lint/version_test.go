package lint

import (
	"io/fs"
	"regexp"
	"strings"
	"testing"
)

// TestOneVersion checks that the manifests and documents have the number in the file VERSION.
func TestOneVersion(t *testing.T) {
	version := strings.TrimSpace(read(t, "VERSION"))

	// Each file must contain its text, with the version in place of %.
	for file, text := range map[string]string{
		"CHANGELOG.md":                        "## % ",
		"README.md":                           "This is version %.",
		"ops/deploy/helm/mortise/Chart.yaml":  `version: % appVersion: "%"`,
		"ops/deploy/helm/mortise/values.yaml": `tag: "%"`,
		"sdk/python/pyproject.toml":           `version = "%"`,
		"sdk/typescript/package.json":         `"name": "mortise-lock", "version": "%"`,
		"sdk/typescript/package-lock.json":    `"name": "mortise-lock", "version": "%"`,
	} {
		want := strings.ReplaceAll(text, "%", version)
		if !strings.Contains(strings.Join(strings.Fields(read(t, file)), " "), want) {
			t.Errorf("%s disagrees with the file VERSION: it lacks %s", file, want)
		}
	}

	// Every reference to a published package must have the version too, in the syntax of Go, Maven, Gradle or pip.
	reference := regexp.MustCompile(`(?:` + strings.Join([]string{
		module + `/(?:proto|sdk)\S* v`,
		`<artifactId>mortise-[\w-]+</artifactId>\s*<version>`,
		`io\.github\.mortise-lock:[\w-]+:`,
		`mortise-lock[\w-]*==`,
	}, "|") + `)(\d[\w.-]*)`)
	searched := regexp.MustCompile(`(go\.mod|pom\.xml|\.toml|\.md)$`)
	files := []string{"ops/test/release/testdata/maven/pom.xml"} // walk omits testdata
	err := walk(func(file string, _ fs.DirEntry) error {
		if searched.MatchString(file) {
			files = append(files, file)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		for _, match := range reference.FindAllStringSubmatch(read(t, file), -1) {
			if match[1] != version {
				t.Errorf("%s disagrees with the file VERSION: it has %q", file, match[0])
			}
		}
	}
}
