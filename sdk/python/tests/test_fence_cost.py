"""A fenced transaction has few round trips, and the database's work does not depend on the size of the fence table."""

import asyncio
import os
import statistics
import time
from functools import partial

import asyncpg
import psycopg
import pytest
from databases import MYSQL_DRIVERS, URL, open_db, query

import mortise
from mortise import fence

SIZES = (1000, int(os.environ["TEST_FENCE_ROWS"]))
TABLE = "python_cost"
DIGITS = "(" + " UNION ".join(f"SELECT {digit} AS d" for digit in range(10)) + ")"
POSTGRES_READS = f"SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = '{TABLE}'"


def fill(db, dialect, size, collation=""):
    """Create the table with rows on both sides of the tests' lock names."""
    query(db, f"DROP TABLE IF EXISTS {TABLE}")
    query(db, fence.ddl(dialect, TABLE).replace("TEXT", f"TEXT {collation}"))
    places = range(len(str(size - 1)))
    n = " + ".join(f"d{place}.d * {10**place}" for place in places)
    numbers = f"SELECT {n} AS n FROM " + ", ".join(f"{DIGITS} d{place}" for place in places)
    prefix = "CASE WHEN n < 500 THEN 'a/' ELSE 'z/' END"
    resource = f"{prefix} || n" if dialect == "sqlite" else f"concat({prefix}, n)"
    values = "1, 1" if dialect == "mysql" else "1"
    query(db, f"INSERT INTO {TABLE} SELECT {resource}, {values} FROM ({numbers}) numbers WHERE n < {size} ORDER BY 1")
    query(db, f"ANALYZE TABLE {TABLE}" if dialect == "mysql" else f"ANALYZE {TABLE}")


def print_time(db, grant, size):
    times = []
    for _ in range(21):
        start = time.perf_counter()
        with fence.transaction(db, grant, table=TABLE):
            pass
        times.append(time.perf_counter() - start)
    print(f"\n{grant.name}: {size} rows, median {statistics.median(times) * 1000:.2f} ms")


@pytest.mark.parametrize("collation", ["", 'COLLATE "C"', 'COLLATE "POSIX"'])
def test_postgres(a, name, collation):
    async def async_reads(connect_db):
        db = await connect_db(URL)
        async with (
            mortise.AsyncClient.from_env() as client,
            client.lock(name) as grant,
            fence.async_transaction(db, grant, table=TABLE),
        ):
            read = (
                db.fetchrow(POSTGRES_READS) if hasattr(db, "fetch") else (await db.execute(POSTGRES_READS)).fetchone()
            )
            (reads,) = await read
        await db.close()
        return reads

    for size in SIZES:
        with open_db("psycopg") as db:
            fill(db, "postgres", size, collation)
        for driver in ("psycopg", "psycopg2"):
            with open_db(driver) as db, a.lock(name) as grant:  # the counters of a new connection are 0
                with fence.transaction(db, grant, table=TABLE):
                    assert query(db, POSTGRES_READS) <= 1
                print_time(db, grant, size)
        for connect_db in (asyncpg.connect, partial(psycopg.AsyncConnection.connect, autocommit=True)):
            assert asyncio.run(async_reads(connect_db)) <= 1


def test_round_trips_of_psycopg(a, name, tmp_path):
    with open_db("psycopg") as db, a.lock(name) as grant, (tmp_path / "trace").open("w") as trace:
        query(db, fence.ddl("postgres", TABLE))
        db.pgconn.trace(trace.fileno())
        with fence.transaction(db, grant, table=TABLE):
            pass
        db.pgconn.untrace()
    assert (tmp_path / "trace").read_text().count("ReadyForQuery") == 4


def test_asyncpg_prepares_only_constant_statements(name):
    async def prepared_after_each_grant():
        db, counts = await asyncpg.connect(URL), []
        await db.execute(fence.ddl("postgres", TABLE))
        async with mortise.AsyncClient.from_env() as client:
            for _ in range(2):
                async with client.lock(name) as grant, fence.async_transaction(db, grant, table=TABLE):
                    pass
                counts.append(await db.fetchval("SELECT count(*) FROM pg_prepared_statements"))
        await db.close()
        return counts

    first, second = asyncio.run(prepared_after_each_grant())
    assert first == second


@pytest.mark.parametrize("driver", MYSQL_DRIVERS)
def test_mysql(a, name, driver):
    def reads():
        with db.cursor() as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE 'Handler_read%'")
            return sum(int(count) for _, count in cursor.fetchall())

    def cost():
        before = reads()
        with fence.transaction(db, grant, table=TABLE):
            pass
        return reads() - before

    costs = []
    with open_db(driver) as db, a.lock(name) as grant:
        for size in SIZES:
            fill(db, "mysql", size)
            costs.append(cost() + cost())  # for a new row and an existing row
            print_time(db, grant, size)
    assert costs[1] == pytest.approx(costs[0], abs=100)  # the server also reads its dictionary, unless it is cached


def test_sqlite(a, name):
    def cost():
        instructions = []
        db.set_progress_handler(lambda: instructions.append(1), 1)
        with fence.transaction(db, grant, table=TABLE):
            pass
        db.set_progress_handler(None, 1)
        return len(instructions)

    costs = []
    with a.lock(name) as grant:
        for size in SIZES:
            with open_db("sqlite3") as db:
                fill(db, "sqlite", size)
                costs.append(cost() + cost())
                print_time(db, grant, size)
    assert 0 < costs[0] == costs[1]
