/** A lock provider for ShedLock. */
package io.github.mortiselock.shedlock;
