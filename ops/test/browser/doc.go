// Package browser tests the web console in headless Chromium, against a cluster of real processes. It is separate from
// package e2e so that only these tests compile the browser's protocol bindings.
//
// The tests use the chromium on PATH, or the browser that $CHROMIUM names. `make tools` installs the OpenID provider
// in the directory issuer.
package browser
