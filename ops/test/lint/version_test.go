package lint

import (
	"strings"
	"testing"
)

// TestOneVersion checks that each manifest has the number in the file VERSION.
func TestOneVersion(t *testing.T) {
	const pom = "<artifactId>mortise-parent</artifactId> <version>%</version>"
	checkVersions(t, map[string]string{
		"ops/deploy/helm/mortise/Chart.yaml":  `version: % appVersion: "%"`,
		"ops/deploy/helm/mortise/values.yaml": `tag: "%"`,
		"sdk/python/pyproject.toml":           `version = "%"`,
		"sdk/typescript/package.json":         `"name": "mortise-lock", "version": "%"`,
		"sdk/java/pom.xml":                    pom,
		"sdk/java/client/pom.xml":             pom,
		"sdk/java/shedlock/pom.xml":           pom,
		"sdk/java/spring-boot/pom.xml":        pom,
		"sdk/java/spring-integration/pom.xml": pom,
		"CHANGELOG.md":                        "## %",
		"docs/use/java.md":                    "<version>%</version>",
		"sdk/java/spring-boot/latest/pom.xml": pom,
		"docs/use/spring.md":                  "mortise-spring-boot:%",
		"sdk/go.mod":                          module + "/proto v%",
		"sdk/k8slock/go.mod":                  module + "/sdk v%",
		"sdk/redislock/go.mod":                module + "/sdk v%",
	})
}

// TestOneTestServerVersion checks the manifests that name the test server, whose version must equal that of the SDKs.
func TestOneTestServerVersion(t *testing.T) {
	const dependency = "<artifactId>mortise-test-server</artifactId> <version>%</version>"
	texts := map[string]string{
		"docs/use/java.md":                        dependency,
		"ops/test/release/testdata/maven/pom.xml": dependency,
		"sdk/python/pyproject.toml":               "mortise-lock-test-server==%;",
	}
	for _, dir := range []string{".", "all", "linux-amd64", "linux-arm64", "darwin-amd64", "darwin-arm64"} {
		texts["sdk/java/test-server/"+dir+"/pom.xml"] = "-parent</artifactId> <version>%</version>"
	}
	checkVersions(t, texts)
}

// checkVersions requires each file to contain its text, with the version in place of %.
func checkVersions(t *testing.T, texts map[string]string) {
	t.Helper()
	version := strings.TrimSpace(read(t, "VERSION"))
	for file, text := range texts {
		want := strings.ReplaceAll(text, "%", version)
		if !strings.Contains(strings.Join(strings.Fields(read(t, file)), " "), want) {
			t.Errorf("%s disagrees with the file VERSION: it lacks %s", file, want)
		}
	}
}
