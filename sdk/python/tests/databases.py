"""Connections of each driver to the databases of the tests, with the drivers' defaults."""

import os
import sqlite3
from contextlib import closing
from functools import partial

import mysql.connector
import psycopg
import psycopg2
import pymysql

URL = os.environ["DATABASE_URL"]
_HOST, _PORT = os.environ["TEST_MYSQL"].split(":")
_MYSQL = {"host": _HOST, "port": int(_PORT), "user": "root", "database": "test"}


def _connect_psycopg2(autocommit):
    db = psycopg2.connect(URL)
    db.autocommit = autocommit
    return db


DRIVERS = {
    "sqlite3": lambda autocommit: sqlite3.connect(":memory:", isolation_level=None if autocommit else ""),
    "psycopg": partial(psycopg.connect, URL),
    "psycopg2": _connect_psycopg2,
    "pymysql": partial(pymysql.connect, **_MYSQL),
    "connector": partial(mysql.connector.connect, **_MYSQL),
}
DIALECTS = {
    "sqlite3": "sqlite",
    "psycopg": "postgres",
    "psycopg2": "postgres",
    "pymysql": "mysql",
    "connector": "mysql",
}
MYSQL_DRIVERS = [driver for driver in DRIVERS if DIALECTS[driver] == "mysql"]


def open_db(driver, autocommit=True, **options):
    return closing(DRIVERS[driver](autocommit=autocommit, **options))


def query(db, sql):
    """Return the first value of the result, if the statement has a result."""
    with closing(db.cursor()) as cursor:
        cursor.execute(sql)
        return cursor.fetchall()[0][0] if cursor.description else None


with open_db("pymysql") as _db:
    IS_MARIADB = "MariaDB" in query(_db, "SELECT version()")
