// Package cluster runs Mortise clusters as real processes for tests. It needs Linux.
//
// A test package calls [Main] from TestMain. [Start] and [StartDev] return a cluster that is ready to serve; a test
// that needs more control calls [New], [Cluster.AddNodes], [Cluster.Launch] and [Cluster.Init] itself. Functions that
// return no error fail the test instead.
//
// Every process is killed at the end of its test, or when the test binary dies. A failed test prints the tails of
// the server logs.
package cluster
