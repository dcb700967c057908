// Package fence tests sdk/fence and the SQL of its guide against PostgreSQL, MariaDB, MySQL and SQLite.
package fence
