/** Support for the tests of applications. */
package io.github.mortiselock.testing;
