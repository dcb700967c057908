"""The round trips to PostgreSQL of a transaction with one write, whose rows are free, as a proxy counts them."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Any
from urllib.request import ProxyHandler, build_opener

import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy
from databases import open_db, query

import mortise
from mortise import fence

URL = os.environ["TEST_COUNTED_URL"]
TABLE = "python_trips"
WRITE = "INSERT INTO python_trips_writes VALUES (1)"
GUARD = 2  # the statements that find out whether a transaction is open
WARM_UP = 6  # psycopg prepares a statement at its sixth use, and asyncpg at its first


def count() -> int:
    with build_opener(ProxyHandler({})).open(os.environ["TEST_ROUND_TRIPS"]) as response:
        return int(response.read())


def round_trips(run: Callable[[], object]) -> int:
    for _ in range(WARM_UP):
        run()
    before = count()
    run()
    return count() - before


@pytest.fixture(autouse=True, scope="module")
def _tables() -> None:
    with open_db("psycopg") as db:
        query(db, fence.ddl("postgres", TABLE))
        query(db, "CREATE TABLE IF NOT EXISTS python_trips_writes (n INTEGER)")


@pytest.mark.parametrize("locks", [1, 3])
@pytest.mark.parametrize(("driver", "guard"), [(psycopg, 0), (psycopg2, GUARD)], ids=["psycopg", "psycopg2"])
def test_transaction(a: mortise.Client, name: str, driver: Any, guard: int, locks: int) -> None:
    def write() -> None:
        with fence.transaction(db, held, table=TABLE):
            query(db, WRITE)

    names = [f"{name}/{i}" for i in range(locks)]
    with closing(driver.connect(URL)) as db, a.lock(name) if locks == 1 else a.lock_all(names) as held:
        db.autocommit = True
        assert round_trips(write) == 4 + locks + guard


@pytest.mark.parametrize("driver", [psycopg, psycopg2], ids=["psycopg", "psycopg2"])
def test_check(a: mortise.Client, name: str, driver: Any) -> None:
    def write() -> None:
        fence.check(db, grant, table=TABLE)
        query(db, WRITE)
        db.commit()

    with closing(driver.connect(URL)) as db, a.lock(name) as grant:
        assert round_trips(write) == 5 + GUARD


def test_check_with_sqlalchemy(a: mortise.Client, name: str) -> None:
    def write() -> None:
        with db.begin():
            fence.check(db, grant, table=TABLE)
            db.exec_driver_sql(WRITE)

    engine = sqlalchemy.create_engine(URL.replace("postgres:", "postgresql+psycopg:"), poolclass=sqlalchemy.NullPool)
    with engine.connect() as db, a.lock(name) as grant:
        assert round_trips(write) == 5 + GUARD


@pytest.mark.parametrize("joins", [False, True])
@pytest.mark.parametrize(
    ("connect", "guard"),
    [(partial(psycopg.AsyncConnection.connect, autocommit=True), 0), (asyncpg.connect, GUARD)],
    ids=["psycopg", "asyncpg"],
)
def test_async(name: str, connect: Callable[[str], Awaitable[Any]], guard: int, joins: bool) -> None:
    async def main() -> int:
        db = await connect(URL)
        async with mortise.AsyncClient.from_env() as client, client.lock(name) as grant:
            for _ in range(WARM_UP + 1):
                before = count()
                async with db.transaction() if joins else fence.async_transaction(db, grant, table=TABLE):
                    if joins:
                        await fence.async_check(db, grant, table=TABLE)
                    await db.execute(WRITE)
        await db.close()
        return count() - before

    assert asyncio.run(main()) == 5 + (GUARD if joins else guard)
