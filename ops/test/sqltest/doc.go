// Package sqltest runs temporary PostgreSQL, MariaDB and MySQL servers for the tests of fences and of the examples.
// It needs a Unix system, and is not intended for applications.
//
// A server starts on first use, on a free loopback port and without authentication. If the database is not installed,
// the test is skipped. TestMain must stop the server. [RoundTrips] counts the round trips to PostgreSQL.
package sqltest
