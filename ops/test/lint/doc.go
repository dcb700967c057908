// Package lint enforces the repository's conventions as tests; `make lint` runs them. Each failure message
// states the remedy. An exception needs an entry, with a reason, in the rule's table.
//
// Every source file that Git does not ignore passes the linter of its language, in whichever directory it is. Unless
// it is a test, it passes the type checker too. The only exceptions are the old files in testdata/exempt.txt.
//
// The external tools are pinned under ops/tools, in the Makefile and by the development dependencies of the Python and
// TypeScript SDKs, and installed by `make tools`. The tests that run them have the build tag system.
package lint
