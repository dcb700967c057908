package io.github.mortiselock;

/** How the holds of a lock exclude each other. */
public enum Mode {
    /** One holder. */
    EXCLUSIVE,
    /** Any number of holders, and no exclusive one. */
    SHARED,
    /** Holders whose permits add up to at most a limit. */
    COUNTED
}
