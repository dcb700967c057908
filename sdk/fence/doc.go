// Package fence enforces fencing tokens in PostgreSQL, MySQL, MariaDB and SQLite, and in HTTP services. A table stores
// the highest token seen for each resource, and lower tokens are rejected in the same transaction as the protected
// write.
//
//	table := fence.Table{Dialect: fence.Postgres}
//	err := table.Tx(ctx, db, grant, func(tx *sql.Tx) error {
//		_, err := tx.ExecContext(ctx, `UPDATE invoice SET paid = true WHERE id = $1`, id)
//		return err
//	})
//	if errors.Is(err, fence.ErrStale) { ... } // a newer holder has written
//
// [Table.Join] does the same check in a transaction that the caller has begun, with database/sql or [Pgx].
//
// [Table.Check] locks the resource's row (in SQLite, the database) until the transaction ends. A stale holder
// therefore either commits before the new holder's check or is rejected. Equal tokens are accepted, so a
// holder can write repeatedly. A read on which a write depends must also come after a check, because a stale holder
// could otherwise still change the data that was read.
//
// For a resource behind an HTTP service, [Guard] applies the same table to requests.
//
// Only exclusive locks can be fenced, because concurrent holders of a shared or counted lock have different
// tokens. Tokens of different locks are not comparable, so a resource must always be protected by the same
// lock name. Locks of the fast tier cannot be fenced: [Table.Tx] rejects the grants of fast locks, and their tokens
// must not be passed to [Table.Check] or [Where].
//
// The package uses database/sql and imports no driver. Create the table with [Table.DDL] in a schema
// migration.
package fence
