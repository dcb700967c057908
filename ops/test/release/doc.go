// Package release tests the artifacts that `make release` has written to dist. It uploads them to real registries on
// loopback with the commands of the release workflow, and installs them from there as a user would. `make release-test`
// runs these tests.
package release
