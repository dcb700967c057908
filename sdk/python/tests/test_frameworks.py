"""The fence in the transactions of Django and SQLAlchemy."""

import asyncio
import os
import unittest
from contextlib import suppress
from urllib.parse import urlsplit

import django.test
import pytest
import sqlalchemy
from databases import DIALECTS
from django.conf import settings
from django.db import connections, models, transaction
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker, create_async_engine

import mortise
from mortise import fence

POSTGRES = urlsplit(os.environ["DATABASE_URL"])
AUTHORITY = POSTGRES.netloc + POSTGRES.path
TABLE = "framework_fence"

settings.configure(
    DATABASES={
        "default": {},
        "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
        "postgres": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": POSTGRES.path[1:],
            "USER": POSTGRES.username,
            "HOST": POSTGRES.hostname,
            "PORT": POSTGRES.port,
        },
    }
)
django.setup()


class Payment(models.Model):
    amount = models.IntegerField(default=0)

    class Meta:
        app_label = "billing"


class Base(orm.DeclarativeBase):
    pass


class Counter(Base):
    __tablename__ = "counter"
    id: orm.Mapped[str] = orm.mapped_column(sqlalchemy.String(8), primary_key=True)
    n: orm.Mapped[int] = orm.mapped_column(default=0)


class RollbackError(Exception):
    pass


def create_engine(dialect, sqlite_file=""):
    urls = {
        "postgres": f"postgresql+psycopg://{AUTHORITY}",
        "mysql": f"mysql+pymysql://root@{os.environ['TEST_MYSQL']}/test",
        "connector": f"mysql+mysqlconnector://root@{os.environ['TEST_MYSQL']}/test",
        "sqlite": f"sqlite:///{sqlite_file}",
    }
    return sqlalchemy.create_engine(urls[dialect])


def overtake(name):
    """Return the statement that records the write of a later holder."""
    return f"UPDATE {TABLE} SET token = token + 1 WHERE resource = '{name}'"


@pytest.fixture(params=["postgres", "sqlite"])
def alias(request):
    with connections[request.param].schema_editor() as schema:
        schema.execute(fence.ddl(request.param, TABLE))
        schema.execute("DROP TABLE IF EXISTS billing_payment")
        schema.create_model(Payment)
    yield request.param
    connections[request.param].close()


def test_django(a, name, alias):
    connection, payments = connections[alias], Payment.objects.using(alias)

    def pay(then=lambda: None):
        with transaction.atomic(alias):
            payments.create()
            fence.check(connection, grant, table=TABLE)
            payments.create()
            then()

    with a.lock(name) as grant:
        pytest.raises(ZeroDivisionError, pay, lambda: 1 / 0)
        assert payments.count() == 0
        pay()
        with connection.cursor() as cursor:
            cursor.execute(overtake(name))
        pytest.raises(mortise.StaleTokenError, pay)
        pytest.raises(mortise.InvalidError, fence.check, connection, grant, table=TABLE).match("has none")
    pytest.raises(mortise.LostError, pay)
    assert payments.count() == 2


def test_django_reads_again_after_the_check(a, name, alias):
    """Django has no identity map, so a new query and refresh_from_db see the previous holder's write."""
    payments = Payment.objects.using(alias)
    early = payments.create()
    payments.update(amount=1)
    with a.lock(name) as grant, transaction.atomic(alias):
        fence.check(connections[alias], grant, table=TABLE)
        assert (early.amount, payments.get(pk=early.pk).amount) == (0, 1)
        early.refresh_from_db()
        assert early.amount == 1


@pytest.mark.parametrize("alias", ["postgres"], indirect=True)
def test_check_leaves_no_timeouts_in_a_django_test_case(a, name, alias):
    """A TestCase runs in one transaction, so an atomic block in it is only a savepoint."""

    def timeouts():
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT name, setting FROM pg_settings WHERE name ~ 'timeout'")
            return dict(cursor.fetchall())

    class Case(django.test.TestCase):
        databases = frozenset([alias])

        def test_view(self):
            before = timeouts()
            with a.lock(name) as grant, transaction.atomic(alias):
                fence.check(connections[alias], grant, table=TABLE)
            assert timeouts() == before

    result = unittest.TestSuite([Case("test_view")]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


@pytest.mark.parametrize("earlier_writes", [0, 1])
def test_transaction_does_not_commit_that_of_django(a, name, alias, earlier_writes):
    payments = Payment.objects.using(alias)
    with a.lock(name) as grant, suppress(RollbackError), transaction.atomic(alias):
        for _ in range(earlier_writes):
            payments.create()
        for connection in (connections[alias].connection, connections[alias]):
            with suppress(mortise.InvalidError), fence.transaction(connection, grant, table=TABLE):
                payments.create()
        raise RollbackError
    assert payments.count() == 0


@pytest.mark.parametrize("kind", [orm.Session, sqlalchemy.Engine.connect], ids=["Session", "Connection"])
@pytest.mark.parametrize("dialect", ["postgres", "mysql", "sqlite"])
def test_sqlalchemy(a, name, dialect, kind):
    engine = create_engine(dialect)

    def execute(*statements):
        with engine.begin() as connection:
            results = [connection.exec_driver_sql(statement) for statement in statements]
            return results[-1].scalar() if results[-1].returns_rows else None

    def pay(then=lambda: None):
        with kind(engine) as db, db.begin():
            fence.check(db, grant, table=TABLE)
            db.execute(sqlalchemy.text("INSERT INTO payment VALUES (1)"))
            then()

    execute(fence.ddl(dialect, TABLE), "DROP TABLE IF EXISTS payment", "CREATE TABLE payment (n INTEGER)")
    with a.lock(name) as grant:
        pytest.raises(ZeroDivisionError, pay, lambda: 1 / 0)
        assert execute(f"SELECT count(*) FROM {TABLE} WHERE resource = '{name}'") == 0
        pay()
        execute(overtake(name))
        pytest.raises(mortise.StaleTokenError, pay)
        with kind(engine.execution_options(isolation_level="AUTOCOMMIT")) as db, db.begin():
            pytest.raises(mortise.InvalidError, fence.check, db, grant, table=TABLE).match("has none")
        pytest.raises(TypeError, fence.check, engine, grant)
    assert execute("SELECT count(*) FROM payment") == 1
    engine.dispose()


@pytest.fixture(params=["postgres", "mysql", "connector", "sqlite"])
def counters(request, tmp_path):
    """An engine with SQLAlchemy's defaults, and the counters "user" and "visits"."""
    engine = create_engine(request.param, tmp_path / "db")
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.execute(sqlalchemy.text(fence.ddl(DIALECTS.get(request.param, request.param), TABLE)))
        session.add_all([Counter(id="user"), Counter(id="visits")])
    yield engine
    engine.dispose()


@pytest.mark.parametrize("read_first", ["user", "visits"])
def test_sqlalchemy_counts_20_requests(a, name, counters, read_first):
    """Any read before the lock takes MySQL's snapshot. A read of the counter also puts it into the identity map."""

    def count(session):
        with a.lock(name) as grant:
            try:
                fence.check(session, grant, table=TABLE)
            except mortise.StaleSnapshotError:
                session.rollback()
                fence.check(session, grant, table=TABLE)
            session.get(Counter, "visits").n += 1
            session.commit()

    for _ in range(10):
        with orm.Session(counters) as first, orm.Session(counters) as second:
            _referenced = [session.get(Counter, read_first) for session in (first, second)]
            count(first)
            count(second)
    with orm.Session(counters) as session:
        assert session.get(Counter, "visits").n == 20


def test_scoped_session_reads_again_after_the_check(a, name, counters):
    """Flask-SQLAlchemy's db.session is a scoped_session. Without expire_on_commit, objects outlive a transaction."""
    session = orm.scoped_session(orm.sessionmaker(counters, expire_on_commit=False))
    early = session.get(Counter, "visits")
    session.commit()
    with counters.begin() as previous_holder:
        previous_holder.exec_driver_sql("UPDATE counter SET n = 1")
    with a.lock(name) as grant:
        fence.check(session, grant, table=TABLE)
        n = early.n
    session.remove()
    assert n == 1


def test_check_keeps_pending_changes(a, name, counters):
    with a.lock(name) as grant, orm.Session(counters) as session:
        user = session.get(Counter, "user")
        user.n = 7
        fence.check(session, grant, table=TABLE)
        session.commit()
        assert user.n == 7


@pytest.mark.parametrize("counters", ["postgres"], indirect=True)
def test_async_session_reads_again_after_the_check(name, counters):
    async def main():
        engine = create_async_engine(f"postgresql+asyncpg://{AUTHORITY}")
        async with mortise.AsyncClient.from_env() as client, AsyncSession(engine) as session:
            _referenced = await session.get(Counter, "visits")
            with counters.begin() as previous_holder:
                previous_holder.exec_driver_sql("UPDATE counter SET n = 1")
            async with client.lock(name) as grant:
                await fence.async_check(session, grant, table=TABLE)
                n = (await session.get(Counter, "visits")).n
        await engine.dispose()
        return n

    assert asyncio.run(main()) == 1


def test_sqlalchemy_with_asyncio(name):
    async def main():
        engine = create_async_engine(f"postgresql+asyncpg://{AUTHORITY}")
        async with mortise.AsyncClient.from_env() as client, client.lock(name) as grant:
            async with engine.begin() as connection:
                await connection.exec_driver_sql(fence.ddl("postgres", TABLE))
                await fence.async_check(connection, grant, table=TABLE)
                await connection.exec_driver_sql(overtake(name))
            scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
            for session in (AsyncSession(engine), scoped):
                with pytest.raises(mortise.StaleTokenError):
                    async with session.begin():
                        await fence.async_check(session, grant, table=TABLE)
        await engine.dispose()

    asyncio.run(main())


@pytest.mark.parametrize("counters", ["postgres"], indirect=True)
def test_paused_session_does_not_block_the_next(a, connect, name, counters):
    with orm.Session(counters) as paused, orm.Session(counters) as successor:
        for client, session in ((a, paused), (connect(), successor)):
            with client.lock(name) as grant:
                fence.check(session, grant, table=TABLE)
                session.get(Counter, "visits").n += 1
                session.flush()
        successor.commit()
        pytest.raises(sqlalchemy.exc.DBAPIError, paused.commit)
        assert successor.get(Counter, "visits").n == 1


@pytest.mark.parametrize("alias", ["postgres"], indirect=True)
def test_paused_atomic_block_does_not_block_the_next(a, name, alias):
    async def succeed():
        engine = create_async_engine(f"postgresql+asyncpg://{AUTHORITY}")
        async with mortise.AsyncClient.from_env() as client, client.lock(name) as grant, engine.begin() as db:
            await fence.async_check(db, grant, table=TABLE)
            assert (await db.exec_driver_sql("SHOW lock_timeout")).scalar() == "0"
        await engine.dispose()

    @transaction.atomic(alias)
    def pause():
        with a.lock(name) as grant:
            fence.check(connections[alias], grant, table=TABLE)
            Payment.objects.using(alias).create()
        asyncio.run(succeed())

    pytest.raises(django.db.OperationalError, pause)
    assert Payment.objects.using(alias).count() == 0
