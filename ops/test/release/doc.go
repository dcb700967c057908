// Package release tests the artifacts that `make release` has written to dist. `make release-test` runs it.
package release
