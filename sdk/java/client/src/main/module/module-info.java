/** The client of the Mortise lock service. */
module io.github.mortiselock {
    requires java.net.http;
    requires transitive java.sql;

    exports io.github.mortiselock;
    exports io.github.mortiselock.testing;
}
