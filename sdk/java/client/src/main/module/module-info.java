/** The client of the Mortise lock service. */
module io.github.mortiselock {
    requires java.net.http;
    requires transitive java.sql;

    exports io.github.mortiselock;
    exports io.github.mortiselock.testing;

    // The relocated SLF4J finds its provider as a service.
    uses io.github.mortiselock.shaded.slf4j.spi.SLF4JServiceProvider;
    provides io.github.mortiselock.shaded.slf4j.spi.SLF4JServiceProvider
            with io.github.mortiselock.shaded.slf4j.nop.NOPServiceProvider;
}
