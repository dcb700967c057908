"""Transactions that the database rejects once a later holder of the lock has written.

    with client.lock("invoice/INV-7") as grant, fence.transaction(db, grant):
        db.execute("UPDATE invoice SET paid = 1 WHERE id = 'INV-7'")

The table is that of the other SDKs; docs/use/fencing.md explains it.
"""

from __future__ import annotations

import math
import re
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from typing import Any, Literal

from . import _options
from ._base import BaseGrant
from ._errors import InvalidError, InvalidTypeError, StaleTokenError

__all__ = ["Dialect", "async_transaction", "ddl", "transaction"]

Dialect = Literal["postgres", "mysql", "sqlite"]

_Rows = Sequence[Any]
_Steps = Generator[str, _Rows, None]  # yields statements, and receives their rows

_DRIVERS: dict[str, Dialect] = {
    **dict.fromkeys(["psycopg", "psycopg2", "asyncpg"], "postgres"),
    **dict.fromkeys(["pymysql", "MySQLdb", "mysql", "mariadb"], "mysql"),
    "sqlite3": "sqlite",
}
_COLUMNS = {
    "postgres": "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)",
    "mysql": "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL) ENGINE = InnoDB",
    "sqlite": "(resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID",
}
# Drivers disagree on placeholders, so the statements have none: the lock name is a hexadecimal literal.
_LITERAL = {"postgres": "convert_from(decode('{}', 'hex'), 'UTF8')", "mysql": "x'{}'", "sqlite": "CAST(x'{}' AS TEXT)"}
# The first group ends a transaction whose client stalls, and must be set before the row is locked. The second ends a
# running statement, and must be set afterwards, because the check may wait for the previous holder's timeout.
_TIMEOUTS = {
    "postgres": ("'idle_in_transaction_session_timeout', 'tcp_user_timeout'", "'statement_timeout'"),
    "mysql": ("'wait_timeout', 'net_write_timeout'", "'max_statement_time', 'max_execution_time'"),
}


def _table(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)?", _options.text("table", name), re.ASCII):
        raise InvalidError(f"table must be letters, digits, underscores and at most one dot (is {name!r})")
    return name


def ddl(dialect: Dialect, table: str = "mortise_fence") -> str:
    """Return the statement that creates the table of the highest token of each lock, unless it exists."""
    return f"CREATE TABLE IF NOT EXISTS {_table(table)} {_COLUMNS[_options.one_of(Dialect)('dialect', dialect)]}"


def _values(row: Any) -> list[Any]:
    return list(row.values() if isinstance(row, dict) else row)


class _Transaction:
    """The statements of one fenced transaction."""

    def __init__(self, connection: Any, grant: BaseGrant, dialect: Dialect | None, table: str) -> None:
        if not isinstance(grant, BaseGrant):
            raise InvalidTypeError(f"grant must be a Grant or AsyncGrant, not {type(grant).__name__}")
        if not grant.fenced or grant.mode != "exclusive":
            raise InvalidError(f"fencing requires an exclusive lock of the strict tier (got {grant.name!r})")
        if not hasattr(connection, "cursor"):  # a pool would run each statement on another connection
            raise InvalidTypeError(f"connection must be a single connection, not {type(connection).__name__}")
        drivers = (cls.__module__.partition(".")[0] for cls in type(connection).__mro__)
        if not (dialect := dialect or next((_DRIVERS[d] for d in drivers if d in _DRIVERS), None)):
            raise InvalidError(f"dialect is required for a connection of type {type(connection).__name__}")
        self._grant, self._table, self._dialect = grant, _table(table), _options.one_of(Dialect)("dialect", dialect)
        self._undo: list[str] = []  # MySQL's settings outlive the transaction
        self.implicit = getattr(connection, "autocommit", None) is False or (
            dialect == "sqlite" and getattr(connection, "in_transaction", False)
        )  # the driver begins the transaction, and must end it
        grant.check()

    def begin(self) -> _Steps:
        dialect, table, token = self._dialect, self._table, self._grant.token
        if not self.implicit:
            yield "BEGIN IMMEDIATE" if dialect == "sqlite" else "BEGIN"
        yield from self._limit(0)
        resource = _LITERAL[dialect].format(self._grant.name.encode().hex())
        row = f"(resource, token) VALUES ({resource}, {token})"
        if dialect == "mysql":
            yield f"INSERT INTO {table} {row} ON DUPLICATE KEY UPDATE token = GREATEST(token, {token})"
        else:
            update = f"DO UPDATE SET token = {token} WHERE f.token <= {token}"
            yield f"INSERT INTO {table} AS f {row} ON CONFLICT (resource) {update}"
        rows = yield f"SELECT token FROM {table} WHERE resource = {resource}" + " FOR UPDATE" * (dialect == "mysql")
        if _values(rows[0])[0] != token:
            raise StaleTokenError(f"stale token {token} for {self._grant.name!r}: a higher token was already accepted")
        yield from self._limit(1)

    def _limit(self, group: int) -> _Steps:
        """Lower a group of timeouts to the remaining lease. 0 would disable one."""
        remaining = self._grant.remaining
        if self._dialect == "postgres":
            value = f"CAST(LEAST(NULLIF(CAST(setting AS bigint), 0), {max(int(remaining * 1000), 1)}) AS text)"
            names = _TIMEOUTS["postgres"][group]
            yield f"SELECT set_config(name, {value}, true) FROM pg_settings WHERE name IN ({names})"
        elif self._dialect == "mysql":
            rows = yield f"SHOW SESSION VARIABLES WHERE Variable_name IN ({_TIMEOUTS['mysql'][group]})"
            for name, current in map(_values, rows):
                limit = max(math.ceil(remaining), 1) * (1000 if name == "max_execution_time" else 1)
                if not 0 < float(current) <= limit:
                    self._undo.append(f"SET SESSION {name} = {current}")
                    yield f"SET SESSION {name} = {limit}"

    def end(self, verb: str) -> _Steps:
        if not self.implicit:
            yield verb.upper()
        while self._undo:
            yield self._undo.pop()


@contextmanager
def transaction(
    connection: Any, grant: BaseGrant, *, dialect: Dialect | None = None, table: str = "mortise_fence"
) -> Iterator[None]:
    """Run the block in one transaction with a check of the grant's token, and commit if the grant is still valid.

    connection is a DB-API connection without an open transaction. dialect defaults to that of its driver. The block
    must not commit; in MySQL it must also run no DDL and stop at the first error, which can end the transaction.

    A paused holder must not block the next one. Each statement, and each gap between statements, is therefore limited
    to the lease that remains at the start. MySQL, unlike MariaDB, limits only SELECT statements, and SQLite nothing.

    Raises:
        StaleTokenError: A later holder has written. The block does not run.
        LostError: The grant ended before the commit. The transaction is rolled back, as after any exception.
    """
    tx = _Transaction(connection, grant, dialect, table)

    def run(steps: _Steps) -> None:
        rows: Any = None
        with closing(connection.cursor()) as cursor, suppress(StopIteration):
            while True:
                cursor.execute(steps.send(rows))
                rows = cursor.fetchall() if cursor.description else []

    def end(verb: str) -> None:
        if tx.implicit:
            getattr(connection, verb)()
        run(tx.end(verb))

    try:
        run(tx.begin())
        yield
        grant.check()
        end("commit")
    except BaseException:
        with suppress(Exception):  # the server may have closed the connection
            end("rollback")
        raise


@asynccontextmanager
async def async_transaction(connection: Any, grant: BaseGrant, *, table: str = "mortise_fence") -> AsyncIterator[None]:
    """Like transaction, for a PostgreSQL connection of asyncpg or an AsyncConnection of psycopg."""
    tx = _Transaction(connection, grant, "postgres", table)
    tx.implicit = True
    async with connection.transaction():
        steps = tx.begin()
        rows: Any = None
        with suppress(StopIteration):
            while True:
                if hasattr(connection, "fetch"):
                    rows = await connection.fetch(steps.send(rows))
                else:
                    cursor = await connection.execute(steps.send(rows))
                    rows = await cursor.fetchall() if cursor.description else []
        yield
        grant.check()
