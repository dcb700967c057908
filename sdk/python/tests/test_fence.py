import asyncio
import os
import sqlite3
from contextlib import closing

import asyncpg
import psycopg
import pymysql
import pytest

import mortise
from mortise import fence

URL = os.environ["DATABASE_URL"]
HOST, PORT = os.environ["TEST_MYSQL"].split(":")
DRIVERS = {
    "sqlite": lambda: sqlite3.connect(":memory:"),
    "postgres": lambda: psycopg.connect(URL),
    "postgres autocommit": lambda: psycopg.connect(URL, autocommit=True),
    "mysql": lambda: pymysql.connect(host=HOST, port=int(PORT), user="test", database="test"),
}


def query(db, sql):
    with closing(db.cursor()) as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


@pytest.mark.parametrize("driver", DRIVERS)
def test_transaction(a, name, driver):
    dialect, name = driver.split()[0], name + "/é'%s\\"
    timeout = {"postgres": "SHOW idle_in_transaction_session_timeout", "mysql": "SELECT @@wait_timeout"}.get(dialect)

    def write(grant, then=lambda: None):
        with fence.transaction(db, grant, table="python_fence"):
            query(db, "INSERT INTO writes VALUES (1)")
            then()

    with closing(DRIVERS[driver]()) as db:
        query(db, fence.ddl(dialect, "python_fence"))
        query(db, "CREATE TEMPORARY TABLE writes (n INTEGER)")
        default, seen = timeout and query(db, timeout), []
        db.commit()
        with a.lock(name) as grant:
            write(grant)
            write(grant, lambda: seen.append(timeout and query(db, timeout)))
            pytest.raises(mortise.LostError, write, grant, grant.release)
        with a.lock(name) as grant:
            query(db, "UPDATE python_fence SET token = 9007199254740991")
            db.commit()
            pytest.raises(mortise.StaleTokenError, write, grant)
        pytest.raises(mortise.InvalidError, write, a.lock(name, mode="shared"))
        assert query(db, "SELECT count(*) FROM writes") == 2
        if timeout:
            assert seen[0] != default == query(db, timeout)


def test_stalled_holder_does_not_block_the_next(connect, b, name):
    def stall():
        with fence.transaction(stalled, grant, table="python_fence"):
            grant.release()
            with b.lock(name) as successor, fence.transaction(db, successor, table="python_fence"):
                pass

    with closing(psycopg.connect(URL)) as stalled, psycopg.connect(URL, autocommit=True) as db:
        db.execute(fence.ddl("postgres", "python_fence"))
        grant = connect(ttl=3).lock(name)
        pytest.raises(mortise.LostError, stall)


@pytest.mark.parametrize("open_db", [asyncpg.connect, psycopg.AsyncConnection.connect], ids=["asyncpg", "psycopg"])
def test_async_transaction(name, open_db):
    async def main():
        db = await open_db(URL)
        await db.execute(fence.ddl("postgres", "python_fence"))
        async with mortise.AsyncClient.from_env() as client, client.lock(name) as grant:
            async with fence.async_transaction(db, grant, table="python_fence"):
                await db.execute(f"UPDATE python_fence SET token = token + 1 WHERE resource = '{name}'")
            with pytest.raises(mortise.StaleTokenError):
                async with fence.async_transaction(db, grant, table="python_fence"):
                    pass
        await db.close()

    asyncio.run(main())
