// Package deploy tests the files in ops/deploy. `make deploy-check` provides the tools and a static binary.
//
// The tests need no container runtime. A process runs as the image's user, in its own network namespace and in a root
// directory with only the binary and the volumes. No pod of the Helm chart runs here; ops/test/kube runs the pods.
package deploy
