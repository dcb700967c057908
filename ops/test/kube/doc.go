// Package kube tests the released image and chart under a real kubelet, with the commands of
// docs/operate/kubernetes.md. `make kube-test` runs the test binary through kubernetes.sh, which starts a Kubernetes
// with one host. The tests share that host's namespaces, so they can resolve services and signal the pods' processes.
package kube
