import asyncio
import os
import sqlite3
from contextlib import closing, suppress
from functools import partial

import asyncpg
import psycopg
import pymysql
import pytest

import mortise
from mortise import fence

URL = os.environ["DATABASE_URL"]
HOST, PORT = os.environ["TEST_MYSQL"].split(":")
DRIVERS = {
    "sqlite": lambda autocommit: sqlite3.connect(":memory:", isolation_level=None if autocommit else ""),
    "postgres": lambda autocommit: psycopg.connect(URL, autocommit=autocommit),
    "mysql": lambda autocommit: pymysql.connect(
        host=HOST, port=int(PORT), user="test", database="test", autocommit=autocommit
    ),
}


def query(db, sql):
    with closing(db.cursor()) as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


@pytest.mark.parametrize("dialect", DRIVERS)
def test_transaction(a, name, dialect):
    name += "/é'%s\\"
    timeout = {"postgres": "SHOW idle_in_transaction_session_timeout", "mysql": "SELECT @@wait_timeout"}.get(dialect)

    def write(grant, then=lambda: None):
        with fence.transaction(db, grant, table="python_fence"):
            query(db, "INSERT INTO writes VALUES (1)")
            then()

    with closing(DRIVERS[dialect](True)) as db:
        query(db, fence.ddl(dialect, "python_fence"))
        query(db, "CREATE TEMPORARY TABLE writes (n INTEGER)")
        default, seen = timeout and query(db, timeout), []
        with a.lock(name) as grant:
            write(grant)
            write(grant, lambda: seen.append(timeout and query(db, timeout)))
            pytest.raises(mortise.LostError, write, grant, grant.release)
        with a.lock(name) as grant:
            query(db, "UPDATE python_fence SET token = 9007199254740991")
            pytest.raises(mortise.StaleTokenError, write, grant)
        pytest.raises(mortise.InvalidError, write, a.lock(name, mode="shared"))
        assert query(db, "SELECT count(*) FROM writes") == 2
        if timeout:
            assert seen[0] != default == query(db, timeout)


@pytest.mark.parametrize("autocommit", [True, False])
@pytest.mark.parametrize("dialect", DRIVERS)
def test_only_check_joins_a_transaction(a, name, dialect, autocommit):
    with closing(DRIVERS[dialect](autocommit)) as db, a.lock(name) as grant:
        query(db, fence.ddl(dialect, "python_fence"))
        db.commit()
        if autocommit:
            pytest.raises(mortise.InvalidError, fence.check, db, grant, table="python_fence").match("has none")
            query(db, "BEGIN")
        with pytest.raises(mortise.InvalidError, match="join"), fence.transaction(db, grant, table="python_fence"):
            pass
        fence.check(db, grant, table="python_fence")
        count = f"SELECT count(*) FROM python_fence WHERE resource = '{name}'"
        assert query(db, count) == 1
        db.rollback()
        assert query(db, count) == 0


@pytest.mark.parametrize("level", ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("dialect", ["postgres", "mysql"])
def test_stale_snapshot_is_rejected(a, name, dialect, level):
    rejection = {
        ("mysql", "REPEATABLE READ"): mortise.StaleSnapshotError,
        ("postgres", "REPEATABLE READ"): psycopg.errors.SerializationFailure,
        ("postgres", "SERIALIZABLE"): psycopg.errors.SerializationFailure,
    }.get((dialect, level))
    with closing(DRIVERS[dialect](False)) as db, closing(DRIVERS[dialect](True)) as other, a.lock(name) as grant:
        check = partial(fence.check, db, grant, table="python_fence")
        query(other, fence.ddl(dialect, "python_fence"))
        query(other, "CREATE TABLE IF NOT EXISTS python_user (n INTEGER)")
        for _ in ("the row is new", "the token is unchanged"):
            query(db, f"SET TRANSACTION ISOLATION LEVEL {level}")
            query(db, "SELECT count(*) FROM python_user")
            with fence.transaction(other, grant, table="python_fence"):
                pass
            if rejection:
                pytest.raises(rejection, check)
                db.rollback()
            check()
            check()
            db.commit()


@pytest.mark.parametrize("table", ["python_myisam", "test.python_myisam"])
def test_table_must_use_innodb(a, name, table):
    with closing(DRIVERS["mysql"](False)) as db, a.lock(name) as grant:
        query(db, fence.ddl("mysql", table).replace("InnoDB", "MyISAM").replace("1024", "255"))
        pytest.raises(mortise.InvalidError, fence.check, db, grant, table=table).match("InnoDB")


@pytest.mark.parametrize(
    ("dialect", "statement", "message"),
    [
        *[(dialect, "ROLLBACK", "ended early") for dialect in DRIVERS],
        ("mysql", "DROP TABLE IF EXISTS missing", "ended early"),
        ("postgres", "SELECT 1 / 0", "aborted"),
    ],
)
def test_transaction_that_ends_early_fails(a, name, dialect, statement, message):
    with closing(DRIVERS[dialect](True)) as db, a.lock(name) as grant:
        query(db, fence.ddl(dialect, "python_fence"))
        with (
            pytest.raises((mortise.InvalidError, psycopg.Error), match=message),
            fence.transaction(db, grant, table="python_fence"),
            suppress(psycopg.errors.DivisionByZero),
        ):
            query(db, statement)


def test_grant_that_ends_during_the_check_is_rejected(a, name):
    with closing(DRIVERS["sqlite"](False)) as db:
        query(db, fence.ddl("sqlite"))
        grant = a.lock(name)
        db.set_trace_callback(lambda statement: statement.startswith("INSERT") and grant.release())
        pytest.raises(mortise.LostError, fence.check, db, grant)


def test_stalled_holder_does_not_block_the_next(connect, b, name):
    def stall():
        with fence.transaction(stalled, grant, table="python_fence"):
            grant.release()
            with b.lock(name) as successor, fence.transaction(db, successor, table="python_fence"):
                pass

    with closing(DRIVERS["postgres"](True)) as stalled, DRIVERS["postgres"](True) as db:
        db.execute(fence.ddl("postgres", "python_fence"))
        grant = connect(ttl=3).lock(name)
        pytest.raises(mortise.LostError, stall)


@pytest.mark.parametrize(
    "open_db", [asyncpg.connect, partial(psycopg.AsyncConnection.connect, autocommit=True)], ids=["asyncpg", "psycopg"]
)
def test_async_transaction(name, open_db):
    async def main():
        db = await open_db(URL)
        await db.execute(fence.ddl("postgres", "python_fence"))
        async with mortise.AsyncClient.from_env() as client, client.lock(name) as grant:
            with pytest.raises(mortise.InvalidError, match="ended early"):
                async with fence.async_transaction(db, grant, table="python_fence"):
                    await db.execute("ROLLBACK")
            async with fence.async_transaction(db, grant, table="python_fence"):
                await db.execute(f"UPDATE python_fence SET token = token + 1 WHERE resource = '{name}'")
            with pytest.raises(mortise.StaleTokenError):
                async with fence.async_transaction(db, grant, table="python_fence"):
                    pass
            with pytest.raises(mortise.InvalidError, match="has none"):
                await fence.async_check(db, grant, table="python_fence")
            async with db.transaction():
                with pytest.raises(mortise.StaleTokenError):
                    await fence.async_check(db, grant, table="python_fence")
                with pytest.raises(mortise.InvalidError, match="join"):
                    async with fence.async_transaction(db, grant, table="python_fence"):
                        pass
        await db.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("dialect", "idle_timeout", "warnings"), [("postgres", 0, 0), ("sqlite", 0, 1), ("mysql", 0, 1), ("mysql", 600, 0)]
)
def test_unbounded_check_warns_once(a, name, dialect, idle_timeout, warnings, caplog):
    fence._warn_unbounded.cache_clear()
    with closing(DRIVERS[dialect](False)) as db, a.lock(name) as grant:
        query(db, fence.ddl(dialect, "python_fence"))
        if dialect == "mysql":
            query(db, f"SET idle_transaction_timeout = {idle_timeout}")
        for _ in range(2):
            fence.check(db, grant, table="python_fence")
    assert caplog.text.count("paused holder") == warnings


def test_check_behind_another_role_warns_and_waits(a, name, caplog):
    fence._warn_unbounded.cache_clear()
    connect = DRIVERS["postgres"]
    with closing(connect(False)) as owner, closing(connect(False)) as waiter, a.lock(name) as grant:
        query(owner, fence.ddl("postgres", "python_fence"))
        owner.commit()
        fence.check(owner, grant, table="python_fence")
        query(waiter, "SET ROLE pg_signal_backend")  # cannot see the state of other roles
        query(waiter, "SET lock_timeout = 50")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            fence.check(waiter, grant, table="python_fence")
    assert caplog.text.count("paused holder") == 1
