"""Transactions that the database rejects once a later holder of the lock has written.

Example::

    with client.lock("invoice/INV-7") as grant, django.db.transaction.atomic():
        fence.check(django.db.connection, grant)
        Invoice.objects.filter(id="INV-7").update(paid=True)

check joins the caller's transaction, and transaction runs one of its own. Both also take the result of lock_all, and
check its names in byte order, so that two transactions cannot deadlock on the rows of the fence.
A grant that is invalid only because share or close has told its work to stop is accepted until that work returns.
The table is that of the other SDKs; docs/reference/fence-sql.md explains it.
"""

import functools
import math
import re
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress
from typing import Any, Literal

from . import _advisory_locks, _network, _options
from ._base import BaseGrant, BaseGrants
from ._errors import InvalidError, InvalidTypeError, LostError, MortiseError, StaleSnapshotError, StaleTokenError

__all__ = ["Dialect", "async_check", "async_transaction", "check", "ddl", "transaction"]

Dialect = Literal["postgres", "mysql", "sqlite"]

_Fenced = BaseGrant | BaseGrants[Any]
_Rows = Sequence[Any]
_Steps = Generator[str, _Rows]  # yields statements, and receives their rows

_DRIVERS: dict[str, Dialect] = {
    **dict.fromkeys(["psycopg", "psycopg2", "asyncpg"], "postgres"),
    **dict.fromkeys(["pymysql", "MySQLdb", "mysql", "mariadb"], "mysql"),
    "sqlite3": "sqlite",
}
_VENDORS = {"postgresql": "postgres", "mariadb": "mysql"}  # the names that differ in Django and SQLAlchemy
# A marker is a savepoint, or in PostgreSQL a local setting. It exists only until its transaction ends.
_PROBE = "probe"  # shows that a connection has a transaction
_FENCED = "fenced"  # shows that the transaction of the check is still open
_SET_MARKER = "SELECT set_config('mortise.{}', 'set', true)"
_GET_MARKER = "SELECT 1 WHERE current_setting('mortise.{}', true) = 'set'"
_LIBPQ_IDLE = 0  # PQTRANS_IDLE
_ENDED_EARLY = (
    "the fenced transaction ended early, so later statements were not fenced; "
    "do not commit, roll back, run DDL or continue after an error in it"
)
_NO_TRANSACTION = "the fence must be checked in the transaction of the write, but the connection has none"
_OUTER_TRANSACTION = (
    "a fenced transaction requires a driver's connection in autocommit mode without an open transaction; "
    "to join a transaction, call fence.check or fence.async_check in it"
)
_COLUMNS = {
    "postgres": "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)",
    "mysql": "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL, version BIGINT NOT NULL) ENGINE = InnoDB",
    "sqlite": "(resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID",
}
# PostgreSQL and SQLite themselves refuse this write if the snapshot lacks the previous one.
_UPSERT = (
    "INSERT INTO {table} AS f (resource, token) VALUES ({resource}, {token}) "
    "ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token"
)
# The first group ends a transaction whose client stalls, and must be set before the row is locked. The second ends a
# running statement, and must be set afterwards, because the check may wait for the previous holder's timeout.
_MYSQL_TIMEOUTS = (
    "'wait_timeout', 'net_read_timeout', 'net_write_timeout', "
    "'idle_transaction_timeout', 'idle_write_transaction_timeout'",
    "'max_statement_time', 'max_execution_time'",
)


def _table(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)?", _options.text("table", name), re.ASCII):
        raise InvalidError(f"table must be letters, digits, underscores and at most one dot (is {name!r})")
    return name


def ddl(dialect: Dialect, table: str = "mortise_fence") -> str:
    """Return the statement that creates the table of the highest token of each lock, unless it exists."""
    return f"CREATE TABLE IF NOT EXISTS {_table(table)} {_COLUMNS[_options.one_of(Dialect)('dialect', dialect)]}"


def _count_other_engines(table: str) -> str:
    """Return a query for MySQL whose result is 0 if the table uses InnoDB."""
    schema, _, name = table.rpartition(".")
    schema = f"'{schema}'" if schema else "DATABASE()"
    return (
        "SELECT count(*) FROM information_schema.tables "
        f"WHERE table_schema = {schema} AND table_name = '{name}' AND engine <> 'InnoDB'"
    )


def _literal(dialect: str, name: str) -> str:
    """Return the SQL for a lock name. Drivers disagree on placeholders, so the statements have none."""
    if dialect == "sqlite":  # it has no escape character, and would decode bytes in the encoding of the database
        return "'" + name.replace("'", "''") + "'"
    digits = name.encode().hex()
    return f"x'{digits}'" if dialect == "mysql" else f"convert_from(decode('{digits}', 'hex'), 'UTF8')"


def _values(row: Any) -> list[Any]:
    return list(row.values() if isinstance(row, dict) else row)


def _is_idle_psycopg(connection: Any) -> bool:
    """Return whether psycopg 3 knows that the next statement commits by itself, which saves the probe's round trips.

    The status of other drivers is no proof. In autocommit mode, psycopg2 begins the transaction of a with block only at
    its first statement, and asyncpg's status does not show whether a statement is still running.
    """
    libpq = getattr(connection, "pgconn", None)
    if libpq is None or connection.autocommit is not True:
        return False
    return bool(libpq.transaction_status == _LIBPQ_IDLE and not libpq.pipeline_status)


@functools.cache
def _warn_unbounded() -> None:
    _network.logger.warning(
        "nothing ends the transaction of a paused holder, which then blocks the next one; "
        "in PostgreSQL connect all holders as one role, in MariaDB set idle_transaction_timeout, "
        "and in MySQL use fence.transaction"
    )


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

    def roll_back(self) -> None:
        if self.dialect == "mysql":
            self._connection.rollback()  # Connector/Python refuses a statement while a result is unread
        else:
            self.execute("ROLLBACK")  # in autocommit mode, the method of psycopg2 and sqlite3 may do nothing

    def set_marker(self, name: str) -> None:
        self.execute(_SET_MARKER.format(name) if self.dialect == "postgres" else f"SAVEPOINT mortise_{name}")

    def has_marker(self, name: str) -> bool:
        """Return whether the transaction of set_marker is still open. It can be asked only once."""
        if self.dialect == "postgres":
            return bool(self.execute(_GET_MARKER.format(name)))
        try:
            self.execute(f"RELEASE SAVEPOINT mortise_{name}")
        except Exception as e:
            # SQLAlchemy adds the statement, and with it the name, to the message of every error of the driver.
            if f"mortise_{name}" not in str(getattr(e, "orig", e)):
                raise
            return False
        return True

    def in_transaction(self) -> bool:
        """Return whether the next write belongs to a transaction, which the driver may not have begun yet."""
        if _is_idle_psycopg(self._connection):
            return False
        if self.dialect != "sqlite":  # in SQLite a savepoint begins a transaction
            self.set_marker(_PROBE)
            return self.has_marker(_PROBE)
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
        """Return rows that may be empty tuples, because the callers only test whether there are any."""
        if not hasattr(self._connection, "fetch"):
            cursor = await self._connection.execute(statement)
            return list(await cursor.fetchall()) if cursor.description else []
        # asyncpg's fetch would prepare each new text, which takes a round trip and evicts a statement from its cache.
        count = (await self._connection.execute(statement)).rpartition(" ")[2]  # of "SELECT 1", "INSERT 0 1" or "DO"
        return [()] * int(count) if count.isdigit() else []

    async def run(self, steps: _Steps) -> None:
        rows: Any = None
        with suppress(StopIteration):
            while True:
                rows = await self.execute(steps.send(rows))

    async def set_marker(self, name: str) -> None:
        await self.execute(_SET_MARKER.format(name))

    async def has_marker(self, name: str) -> bool:
        return bool(await self.execute(_GET_MARKER.format(name)))

    async def in_transaction(self) -> bool:
        if _is_idle_psycopg(self._connection):
            return False
        await self.set_marker(_PROBE)
        return await self.has_marker(_PROBE)


def _stale_token(grant: BaseGrant) -> StaleTokenError:
    return StaleTokenError(f"stale token {grant.token} for {grant.name!r}: a higher token was already accepted")


class _Check:
    """The statements that check the tokens of one or more grants in a transaction."""

    def __init__(self, grant: _Fenced, table: str) -> None:
        if not isinstance(grant, BaseGrant | BaseGrants):
            raise InvalidTypeError(f"grant must be a grant or the result of lock_all, not {type(grant).__name__}")
        self._each: list[BaseGrant] = [grant] if isinstance(grant, BaseGrant) else list(grant.values())  # in byte order
        for each in self._each:
            if not each.fenced or each.mode != "exclusive":
                raise InvalidError(f"fencing requires an exclusive lock of the strict tier (got {each.name!r})")
        self._grant, self._table = grant, _table(table)
        self._undo: list[str] = []
        grant._check_fence()

    def steps(self, dialect: str, ms: int = 0) -> _Steps:
        """In PostgreSQL, also lower the timeouts to ms and set the marker _FENCED, unless ms is 0."""
        if dialect == "mysql":  # the first read fixes the snapshot, so it must follow the waits for all rows
            for grant in self._each:
                yield from self._lock_row_mysql(grant)
        for grant in self._each:
            if dialect == "postgres":
                yield from self._record_postgres(grant, ms)
            else:
                yield from self._record_mysql(grant) if dialect == "mysql" else self._record_sqlite(grant)
        self._grant._check_fence()  # the wait for a row may have outlasted the grant

    def steps_with_timeouts(self, dialect: str) -> _Steps:
        """Also set the marker _FENCED.

        The caller must end the transaction and then run restore, or the timeouts would apply to other work.
        """
        yield from self._limit_mysql(dialect, 0)
        yield from self.steps(dialect, max(int(self._grant._check_fence() * 1000), 1))  # 0 would disable a timeout
        yield from self._limit_mysql(dialect, 1)
        if dialect != "postgres":
            yield f"SAVEPOINT mortise_{_FENCED}"

    def joined_steps(self, dialect: str) -> _Steps:
        if dialect == "sqlite" or (dialect == "mysql" and not (yield _advisory_locks.HAS_IDLE_TIMEOUT)):
            _warn_unbounded()
        yield from self.steps(dialect)

    def _record_postgres(self, grant: BaseGrant, ms: int) -> _Steps:
        """Wait for the previous transaction, and end it if it has a lower token and stalls for the remaining lease."""
        key = f"hashtextextended('{grant.name.encode().hex()}', '{self._table}'::regclass::oid::bigint)"
        values = {"key": key, "token": grant.token, "table": self._table, "resource": _literal("postgres", grant.name)}
        # A SELECT in place of RETURNING could scan the table, because the literal's collation may differ from that of
        # the index. Under SERIALIZABLE its predicate locks would also cover the rows of other locks.
        record = f"{_UPSERT.format(**values)} RETURNING token"
        if ms:
            first, last = grant is self._each[0], grant is self._each[-1]
            record = _advisory_locks.CHECK_AND_LIMIT.format(**values, ms=ms, first=first, last=last)
            if (yield record):
                return
        if not (yield _advisory_locks.TRY_LOCK.format(**values)):
            if (yield _advisory_locks.OWNER_IS_PROTECTED.format(**values)):
                _warn_unbounded()
            yield _advisory_locks.AWAIT_LOCK.format(**values, seconds=max(math.ceil(grant._check_fence()), 1))
        if not (yield record):
            raise _stale_token(grant)

    def _record_sqlite(self, grant: BaseGrant) -> _Steps:
        resource = _literal("sqlite", grant.name)
        yield _UPSERT.format(table=self._table, resource=resource, token=grant.token)  # RETURNING needs SQLite 3.35
        if not (yield f"SELECT 1 FROM {self._table} WHERE resource = {resource} AND token = {grant.token}"):
            raise _stale_token(grant)

    def _lock_row_mysql(self, grant: BaseGrant) -> _Steps:
        yield (
            f"INSERT INTO {self._table} (resource, token, version) VALUES ({_literal('mysql', grant.name)}, 0, 0) "
            "ON DUPLICATE KEY UPDATE token = token"
        )

    def _record_mysql(self, grant: BaseGrant) -> _Steps:
        """docs/reference/fence-sql.md gives the reason for each statement, and for their order."""
        table, where = self._table, f"WHERE resource = {_literal('mysql', grant.name)}"
        rows = yield f"SELECT token, version FROM {table} {where} FOR UPDATE"
        highest, version = _values(rows[0])
        if highest > grant.token:
            raise _stale_token(grant)
        rows = yield (
            f"SELECT (SELECT count(*) FROM {table} {where} AND version = {version}) AS visible, "
            f"({_count_other_engines(table)}) AS other_engines"
        )
        visible, other_engines = _values(rows[0])
        if other_engines:
            raise InvalidError(f"the fence needs row locks; run ALTER TABLE {table} ENGINE = InnoDB")
        if not visible:
            raise StaleSnapshotError(
                f"stale snapshot for {grant.name!r}: the transaction cannot see the last fenced write; "
                "roll back, and check the fence before the first read of a new transaction"
            )
        yield f"UPDATE {table} SET token = {grant.token}, version = version + 1 {where}"

    def _limit_mysql(self, dialect: str, group: int) -> _Steps:
        """Lower a group of timeouts to the remaining lease. 0 would disable one."""
        remaining = self._grant._check_fence()
        if dialect == "mysql":
            rows = yield f"SHOW SESSION VARIABLES WHERE Variable_name IN ({_MYSQL_TIMEOUTS[group]})"
            for name, current in map(_values, rows):
                if name.startswith("idle_") and not float(current):
                    continue  # these timeouts of MariaDB replace wait_timeout only if they are set
                limit = max(math.ceil(remaining), 1) * (1000 if name == "max_execution_time" else 1)
                if not 0 < float(current) <= limit:
                    self._undo.append(f"SET SESSION {name} = {current}")
                    yield f"SET SESSION {name} = {limit}"

    @contextmanager
    def reporting_loss(self) -> Iterator[None]:
        """Raise a loss in place of the failure that it explains. It must not cover a commit, which may take effect."""
        try:
            yield
        except MortiseError:
            raise
        except Exception as e:
            try:
                self._grant._check_fence()
            except LostError as lost:
                raise lost from e
            raise

    def restore(self) -> _Steps:
        while self._undo:
            yield self._undo.pop()


def check(connection: Any, grant: _Fenced, *, dialect: Dialect | None = None, table: str = "mortise_fence") -> None:
    """Check the grant's token in the caller's transaction, which it neither commits nor rolls back.

    connection is a DB-API connection, a connection of Django, or a Session or Connection of SQLAlchemy. Call check
    before the statements that the lock protects, and roll back after any exception. A rollback to an earlier savepoint
    undoes the check.

    A Session is flushed and its objects are expired, as by a commit, because it would otherwise answer later queries
    with values from before the lock. Pass the Session itself, not its connection. Django's instances and evaluated
    QuerySets keep their values, so load them after the check.

    It changes no setting. In PostgreSQL, if a transaction of the same role with a lower token has the row, and one of
    its statements or pauses lasts for the grant's remaining lease, the check ends that connection. MariaDB needs
    idle_transaction_timeout instead. Where neither applies, it logs one warning.

    Raises:
        StaleTokenError: A later holder has written.
        StaleSnapshotError: In MySQL, the transaction began to read before the last fenced write. Other databases raise
            an error of their own.
        LostError: The grant has ended or is suspended. If a statement has also failed, its error is the cause.
        InvalidError: The connection commits each statement, or in MySQL the table does not use InnoDB.
    """
    fence, db = _Check(grant, table), _Connection(connection, dialect)
    with fence.reporting_loss():
        if not db.in_transaction():
            raise InvalidError(_NO_TRANSACTION)
        db.run(fence.joined_steps(db.dialect))
    if hasattr(connection, "expire_all"):  # a Session of SQLAlchemy
        connection.flush()  # expire_all would discard pending changes
        connection.expire_all()


async def async_check(connection: Any, grant: _Fenced, *, table: str = "mortise_fence") -> None:
    """Like check, for asyncpg, psycopg's AsyncConnection, and SQLAlchemy's AsyncSession and AsyncConnection.

    An AsyncSession cannot load an expired attribute on access, so query or refresh its objects again after the check.
    """
    if hasattr(connection, "session_factory"):  # an async_scoped_session
        connection = connection()
    if hasattr(connection, "run_sync"):
        await connection.run_sync(check, grant, table=table)
        return
    fence, db = _Check(grant, table), _AsyncConnection(connection)
    with fence.reporting_loss():
        if not await db.in_transaction():
            raise InvalidError(_NO_TRANSACTION)
        await db.run(fence.steps("postgres"))


@contextmanager
def transaction(
    connection: Any, grant: _Fenced, *, dialect: Dialect | None = None, table: str = "mortise_fence"
) -> Iterator[None]:
    """Run the block in one transaction with a check of the grant's token, and commit if the lock is still held.

    connection is a DB-API connection in autocommit mode without an open transaction; otherwise the commit could include
    other work, so use check. dialect defaults to that of its driver. The block must not commit; in MySQL it must also
    run no DDL and stop at the first error, which can end the transaction.

    A paused holder must not block the next one. Each statement, and each gap between statements, is therefore limited
    to the lease that remains at the start. MySQL, unlike MariaDB, limits only SELECT statements, and SQLite nothing.

    Raises:
        StaleTokenError: A later holder has written. The block does not run.
        LostError: The grant ended before the commit. The transaction is rolled back, as after any exception. If the
            database or the block has also raised an error, that error is the cause.
        InvalidError: The block has ended the transaction. Some of its statements may have committed without the fence.
    """
    fence, db = _Check(grant, table), _Connection(connection, dialect)
    with fence.reporting_loss():
        if db.has_framework or db.in_transaction():
            raise InvalidError(_OUTER_TRANSACTION)

    try:
        with fence.reporting_loss():
            db.execute("BEGIN IMMEDIATE" if db.dialect == "sqlite" else "BEGIN")
            db.run(fence.steps_with_timeouts(db.dialect))
            yield
            grant._check_fence()
            if not db.has_marker(_FENCED):
                raise InvalidError(_ENDED_EARLY)
        db.execute("COMMIT")
    except BaseException:
        with suppress(Exception):  # the server may have closed the connection
            db.roll_back()
        raise
    finally:
        with suppress(Exception):  # a failure after the commit must not be mistaken for one of the transaction
            db.run(fence.restore())


@asynccontextmanager
async def async_transaction(connection: Any, grant: _Fenced, *, table: str = "mortise_fence") -> AsyncIterator[None]:
    """Like transaction, for a PostgreSQL connection of asyncpg or an AsyncConnection of psycopg."""
    fence, db = _Check(grant, table), _AsyncConnection(connection)
    async with AsyncExitStack() as stack:
        try:
            with fence.reporting_loss():
                if await db.in_transaction():
                    raise InvalidError(_OUTER_TRANSACTION)
                await stack.enter_async_context(connection.transaction())
                await db.run(fence.steps_with_timeouts("postgres"))
                yield
                grant._check_fence()
                if not await db.has_marker(_FENCED):
                    raise InvalidError(_ENDED_EARLY)
        except BaseException as e:
            with suppress(Exception):  # the rollback of asyncpg fails on a closed connection
                if await stack.__aexit__(type(e), e, e.__traceback__):  # as for psycopg.Rollback
                    return
            raise
