package lint

import (
	"strings"
	"testing"
)

// TestOneVersion checks that each manifest has the number in the file VERSION.
func TestOneVersion(t *testing.T) {
	const pom = "<artifactId>mortise-parent</artifactId> <version>%</version>"
	version := strings.TrimSpace(read(t, "VERSION"))
	for file, text := range map[string]string{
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
	} {
		want := strings.ReplaceAll(text, "%", version)
		if !strings.Contains(strings.Join(strings.Fields(read(t, file)), " "), want) {
			t.Errorf("%s disagrees with the file VERSION: it lacks %s", file, want)
		}
	}
}
