// Package netns creates Linux network namespaces for tests. It needs root and iproute2.
//
// A namespace's name includes the PID of its creator, so that [Sweep] can delete the namespaces of a killed test.
package netns
