// Package deploy tests the files in ops/deploy. `make deploy-check` provides the tools and a static binary.
//
// The tests need no container runtime. A process runs as the image's user, in its own network namespace and in a root
// directory with only the binary and the volumes. The Helm chart is installed on a real Kubernetes control plane, and
// the test takes the place of the kubelet and of DNS.
package deploy
