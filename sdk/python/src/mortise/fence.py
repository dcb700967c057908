"""Transactions that the database rejects once a later holder of the lock has written.

    with client.lock("invoice/INV-7") as grant, django.db.transaction.atomic():
        fence.check(django.db.connection, grant)
        Invoice.objects.filter(id="INV-7").update(paid=True)

check joins the caller's transaction, and transaction runs one of its own.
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

__all__ = ["Dialect", "async_check", "async_transaction", "check", "ddl", "transaction"]

Dialect = Literal["postgres", "mysql", "sqlite"]

_Rows = Sequence[Any]
_Steps = Generator[str, _Rows, None]  # yields statements, and receives their rows

_DRIVERS: dict[str, Dialect] = {
    **dict.fromkeys(["psycopg", "psycopg2", "asyncpg"], "postgres"),
    **dict.fromkeys(["pymysql", "MySQLdb", "mysql", "mariadb"], "mysql"),
    "sqlite3": "sqlite",
}
_VENDORS = {"postgresql": "postgres", "mariadb": "mysql"}  # the names that differ in Django and SQLAlchemy
# A savepoint, or a local setting, reaches the next statement only within a transaction.
_SAVEPOINT = "mortise_probe"
_SET_PROBE = "SELECT set_config('mortise.probe', 'set', true)"
_GET_PROBE = "SELECT current_setting('mortise.probe', true)"
_NO_TRANSACTION = "the fence must be checked in the transaction of the write, but the connection has none"
_OUTER_TRANSACTION = (
    "a fenced transaction requires a driver's connection in autocommit mode without an open transaction; "
    "to join a transaction, call fence.check or fence.async_check in it"
)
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


def _is_probe_set(rows: _Rows) -> bool:
    return bool(_values(rows[0])[0] == "set")


class _Connection:
    """A connection of a driver, of Django or of SQLAlchemy. It imports none of them."""

    def __init__(self, connection: Any, dialect: Dialect | None) -> None:
        if hasattr(connection, "get_bind"):  # a Session of SQLAlchemy
            connection = connection.connection()
        self._connection = connection
        self._is_sqlalchemy = hasattr(connection, "exec_driver_sql")
        if not (self._is_sqlalchemy or hasattr(connection, "cursor")):  # a pool has a connection for each statement
            raise InvalidTypeError(f"connection must be a single connection, not {type(connection).__name__}")
        vendor = connection.dialect.name if self._is_sqlalchemy else getattr(connection, "vendor", "")
        self.has_framework = bool(vendor)
        drivers = (cls.__module__.partition(".")[0] for cls in type(connection).__mro__)
        found = dialect or _VENDORS.get(vendor, vendor) or next((_DRIVERS[d] for d in drivers if d in _DRIVERS), None)
        if not found:
            raise InvalidError(f"dialect is required for a connection of type {type(connection).__name__}")
        self.dialect = _options.one_of(Dialect)("dialect", found)

    def execute(self, statement: str) -> _Rows:
        rows: _Rows
        if self._is_sqlalchemy:
            result = self._connection.exec_driver_sql(statement)
            rows = result.fetchall() if result.returns_rows else []
        else:
            with closing(self._connection.cursor()) as cursor:
                cursor.execute(statement)
                rows = cursor.fetchall() if cursor.description else []
        return rows

    def run(self, steps: _Steps) -> None:
        rows: Any = None
        with suppress(StopIteration):
            while True:
                rows = self.execute(steps.send(rows))

    def in_transaction(self) -> bool:
        """Return whether the next write belongs to a transaction, which the driver may not have begun yet."""
        if self.dialect == "postgres":
            self.execute(_SET_PROBE)
            return _is_probe_set(self.execute(_GET_PROBE))
        if self.dialect == "mysql":
            self.execute(f"SAVEPOINT {_SAVEPOINT}")
            try:
                self.execute(f"RELEASE SAVEPOINT {_SAVEPOINT}")
            except Exception as e:
                if _SAVEPOINT not in str(e):
                    raise
                return False  # the savepoint has ended with its statement
            return True
        self.execute("SELECT 1")  # makes a framework connect and begin
        native = self._connection.connection if self.has_framework else self._connection
        native = getattr(native, "driver_connection", native)
        implicit = native.isolation_level is not None and getattr(native, "autocommit", None) is not True
        return implicit or bool(native.in_transaction)


class _AsyncConnection:
    """A PostgreSQL connection of asyncpg or psycopg."""

    def __init__(self, connection: Any) -> None:
        if not hasattr(connection, "transaction"):
            raise InvalidTypeError(f"connection must be of asyncpg or psycopg, not {type(connection).__name__}")
        self._connection = connection

    async def execute(self, statement: str) -> _Rows:
        rows: _Rows
        if hasattr(self._connection, "fetch"):
            rows = await self._connection.fetch(statement)
        else:
            cursor = await self._connection.execute(statement)
            rows = await cursor.fetchall() if cursor.description else []
        return rows

    async def run(self, steps: _Steps) -> None:
        rows: Any = None
        with suppress(StopIteration):
            while True:
                rows = await self.execute(steps.send(rows))

    async def in_transaction(self) -> bool:
        await self.execute(_SET_PROBE)
        return _is_probe_set(await self.execute(_GET_PROBE))


class _Check:
    """The statements that check a grant's token in a transaction."""

    def __init__(self, grant: BaseGrant, table: str) -> None:
        if not isinstance(grant, BaseGrant):
            raise InvalidTypeError(f"grant must be a Grant or AsyncGrant, not {type(grant).__name__}")
        if not grant.fenced or grant.mode != "exclusive":
            raise InvalidError(f"fencing requires an exclusive lock of the strict tier (got {grant.name!r})")
        self._grant, self._table = grant, _table(table)
        self._undo: list[str] = []
        grant.check()

    def steps(self, dialect: str, will_restore: bool = False) -> _Steps:
        """MySQL's timeouts outlive the transaction, so they are lowered only if the caller will run restore."""
        table, token = self._table, self._grant.token
        limits = dialect == "postgres" or (dialect == "mysql" and will_restore)
        if limits:
            yield from self._limit(dialect, 0)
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
        if limits:
            yield from self._limit(dialect, 1)

    def _limit(self, dialect: str, group: int) -> _Steps:
        """Lower a group of timeouts to the remaining lease. 0 would disable one."""
        remaining = self._grant.remaining
        self._grant.check()  # a timeout of 1 ms would end the connection
        if dialect == "postgres":
            value = f"CAST(LEAST(NULLIF(CAST(setting AS bigint), 0), {max(int(remaining * 1000), 1)}) AS text)"
            names = _TIMEOUTS["postgres"][group]
            yield f"SELECT set_config(name, {value}, true) FROM pg_settings WHERE name IN ({names})"
        else:
            rows = yield f"SHOW SESSION VARIABLES WHERE Variable_name IN ({_TIMEOUTS['mysql'][group]})"
            for name, current in map(_values, rows):
                limit = max(math.ceil(remaining), 1) * (1000 if name == "max_execution_time" else 1)
                if not 0 < float(current) <= limit:
                    self._undo.append(f"SET SESSION {name} = {current}")
                    yield f"SET SESSION {name} = {limit}"

    def restore(self) -> _Steps:
        while self._undo:
            yield self._undo.pop()


def check(connection: Any, grant: BaseGrant, *, dialect: Dialect | None = None, table: str = "mortise_fence") -> None:
    """Check the grant's token in the caller's transaction, which it neither commits nor rolls back.

    connection is a DB-API connection, a connection of Django, or a Session or Connection of SQLAlchemy. Call check
    before the statements that the lock protects, and roll back after any exception. A rollback to an earlier savepoint
    undoes the check.

    In PostgreSQL it sets the timeouts of transaction for the rest of the caller's. In MySQL it sets none, so a holder
    that pauses before its commit blocks the next one.

    Raises:
        StaleTokenError: A later holder has written.
        LostError: The grant is not valid.
        InvalidError: The connection commits each statement.
    """
    fence, db = _Check(grant, table), _Connection(connection, dialect)
    if not db.in_transaction():
        raise InvalidError(_NO_TRANSACTION)
    db.run(fence.steps(db.dialect))


async def async_check(connection: Any, grant: BaseGrant, *, table: str = "mortise_fence") -> None:
    """Like check, for asyncpg, psycopg's AsyncConnection, and SQLAlchemy's AsyncSession and AsyncConnection."""
    if hasattr(connection, "get_bind"):  # an AsyncSession, which may be scoped
        connection = await connection.connection()
    if hasattr(connection, "run_sync"):
        await connection.run_sync(check, grant, table=table)
        return
    fence, db = _Check(grant, table), _AsyncConnection(connection)
    if not await db.in_transaction():
        raise InvalidError(_NO_TRANSACTION)
    await db.run(fence.steps("postgres"))


@contextmanager
def transaction(
    connection: Any, grant: BaseGrant, *, dialect: Dialect | None = None, table: str = "mortise_fence"
) -> Iterator[None]:
    """Run the block in one transaction with a check of the grant's token, and commit if the grant is still valid.

    connection is a DB-API connection in autocommit mode without an open transaction; otherwise the commit could include
    other work, so use check. dialect defaults to that of its driver. The block must not commit; in MySQL it must also
    run no DDL and stop at the first error, which can end the transaction.

    A paused holder must not block the next one. Each statement, and each gap between statements, is therefore limited
    to the lease that remains at the start. MySQL, unlike MariaDB, limits only SELECT statements, and SQLite nothing.

    Raises:
        StaleTokenError: A later holder has written. The block does not run.
        LostError: The grant ended before the commit. The transaction is rolled back, as after any exception.
    """
    fence, db = _Check(grant, table), _Connection(connection, dialect)
    if db.has_framework or db.in_transaction():
        raise InvalidError(_OUTER_TRANSACTION)

    def end(verb: str) -> _Steps:
        yield verb
        yield from fence.restore()

    try:
        db.execute("BEGIN IMMEDIATE" if db.dialect == "sqlite" else "BEGIN")
        db.run(fence.steps(db.dialect, will_restore=True))
        yield
        grant.check()
        db.run(end("COMMIT"))
    except BaseException:
        with suppress(Exception):  # the server may have closed the connection
            db.run(end("ROLLBACK"))
        raise


@asynccontextmanager
async def async_transaction(connection: Any, grant: BaseGrant, *, table: str = "mortise_fence") -> AsyncIterator[None]:
    """Like transaction, for a PostgreSQL connection of asyncpg or an AsyncConnection of psycopg."""
    fence, db = _Check(grant, table), _AsyncConnection(connection)
    if await db.in_transaction():
        raise InvalidError(_OUTER_TRANSACTION)
    async with connection.transaction():
        await db.run(fence.steps("postgres"))
        yield
        grant.check()
