// Package lint enforces the repository's conventions as tests; `make lint` runs them. Each failure message
// states the remedy. An exception needs an entry, with a reason, in the rule's table.
//
// The external tools are pinned by the modules under ops/tools and built by `make tools`.
package lint
