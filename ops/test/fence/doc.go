// Package fence tests sdk/fence and the SQL of its guide against PostgreSQL, MariaDB, MySQL and SQLite.
//
// The flag -mysql replaces MariaDB with MySQL. With -fence-rows 1000000, the tests of the table's size use a million
// rows. TestJavaFence in ops/test/adapters has the same flags.
package fence
