// Package kube tests the released image and chart under a real kubelet, with the commands of
// docs/operate/kubernetes.md. `make kube-test` runs the test binary through kubernetes.sh, which starts a Kubernetes
// with one host. The tests share that host's namespaces, so they can resolve services and signal the pods' processes.
//
// Helm runs as the admin of one namespace, so most steps lack the rollout policy; TestRollout in ops/test/deploy tests
// the policy with a current controller. Other tests deploy the chart by Argo CD's rules for hooks, waves and pruning.
// These are untested: Argo CD itself, Flux, cert-manager, trust-manager, OpenShift, several hosts or zones, a storage
// driver that resizes volumes, the network policy's effect, and most optional values. `make deploy-check` authenticates
// a service account against a real API server, but not from a pod.
package kube
