// Package deploy tests the files in ops/deploy. `make deploy-check` provides the tools and a static binary.
//
// The tests need no container runtime. A process runs as the image's user, in its own network namespace and in a root
// directory with only the binary and the volumes. The Helm chart is only rendered; ops/test/kube installs it.
package deploy
