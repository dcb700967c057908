//go:build system

package languages

import (
	"path/filepath"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

const openAPIGenerator = "org.openapitools:openapi-generator-cli:7.27.0"

// TestOpenAPIClients generates clients from openapi.yaml with the generator's default settings. Scripts make every call
// with the Ruby and PHP clients, and set only the fields that the call needs. The Go client must compile.
func TestOpenAPIClients(t *testing.T) {
	dir := t.TempDir()
	run(t, dir, tool(t, "mvn"), "--batch-mode", "--quiet", "dependency:copy", "-Dartifact="+openAPIGenerator,
		"-Dmdep.stripVersion", "-DoutputDirectory="+dir)
	for _, language := range []string{"ruby", "php", "go"} {
		run(t, dir, tool(t, "java"), "-XX:TieredStopAtLevel=1", "-jar", "openapi-generator-cli.jar", "generate",
			"-g", language, "-i", absolute(t, e2e.Repository+"/docs/reference/openapi.yaml"), "-o", language)
	}
	t.Run("go", func(t *testing.T) { run(t, filepath.Join(dir, "go"), "go", "build", ".") })
	url := "http://" + e2e.Shared.Use(t).HTTP
	t.Run("ruby", func(t *testing.T) {
		run(t, dir, tool(t, "ruby"), "-Iruby/lib", absolute(t, "testdata/openapi.rb"), url)
	})
	t.Run("php", func(t *testing.T) { run(t, dir, tool(t, "php"), absolute(t, "testdata/openapi.php"), url) })
	t.Run("ruby with a certificate", func(t *testing.T) {
		c := fixture.LaunchTenantCluster(t)
		c.Init()
		c.WaitReady(c.Servers...)
		c.Apply(t, cluster.Admin, c.Policy)
		files := c.ClientFiles("root")
		run(t, dir, tool(t, "ruby"), "-Iruby/lib", absolute(t, "testdata/openapi.rb"), c.URL(c.HTTP, ""),
			files.CA, files.Cert, files.Key)
	})
}

// TestGRPCClient generates a Ruby client from lock.proto, with protoc instead of the project's own tools.
func TestGRPCClient(t *testing.T) {
	dir := t.TempDir()
	run(t, dir, tool(t, "protoc"), "--proto_path", absolute(t, e2e.Repository+"/proto"), "--ruby_out=.", "--grpc_out=.",
		"--plugin=protoc-gen-grpc="+tool(t, "grpc_ruby_plugin"), "mortise/lock/v1/lock.proto")
	run(t, dir, tool(t, "ruby"), "-I.", absolute(t, "testdata/grpc.rb"), e2e.Shared.Use(t).GRPC)
}

func absolute(t *testing.T, path string) string { return e2e.Must(filepath.Abs(path))(t) }
