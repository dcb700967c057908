// Package lint enforces the repository's conventions as tests; `make lint` runs them. Each failure message
// states the remedy. An exception needs an entry, with a reason, in the rule's table.
//
// The external tools are pinned by the modules under ops/tools and by the development dependencies of the Python and
// TypeScript SDKs, and installed by `make tools`. The tests that run them have the build tag system.
package lint
