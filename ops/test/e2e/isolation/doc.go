// Package isolation tests that a hostile or broken client cannot harm other tenants (P10). README.md lists each
// shared resource with its test.
package isolation
