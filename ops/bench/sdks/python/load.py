"""Runs closed loops of pairs through one Python client.

Each input line has a number of workers and a duration in milliseconds, and is answered by one line of JSON.
"""

import asyncio
import importlib.metadata
import itertools
import json
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import mortise
import pyetcd

VERSION = (Path(__file__).resolve().parents[4] / "VERSION").read_text().strip()
TTL = 10
TIMEOUT = 10  # of an acquire, which is the default of the etcd client
NAME_BYTES = 60


class Run:
    """The names and results of one input line. All its workers share it."""

    def __init__(self, seconds):
        self.latencies = []  # of the acquire of each completed pair, in seconds
        self.errors = []
        self._prefix = f"bench/{secrets.token_hex(8)}/"
        self._numbers = itertools.count()
        self._cpu_start = time.process_time()
        self._start = time.perf_counter()
        self._end = self._start + seconds

    def names(self):
        """Yield fresh names to one worker until the run ends."""
        while time.perf_counter() < self._end:
            yield f"{self._prefix}{next(self._numbers)}".ljust(NAME_BYTES, "x")

    def record(self, latency, released):
        if released:
            self.latencies.append(latency)
        else:
            self.errors.append("the release was not confirmed")

    def result(self):
        return {
            "pairs": len(self.latencies),
            "errors": len(self.errors),
            "seconds": time.perf_counter() - self._start,
            "cpu_seconds": time.process_time() - self._cpu_start,
            "acquire_p50_ms": self._quantile_ms(0.5),
            "acquire_p99_ms": self._quantile_ms(0.99),
        }

    def _quantile_ms(self, quantile):
        ordered = sorted(self.latencies)
        return 1000 * ordered[int(quantile * len(ordered))] if ordered else 0


def runs(library, version):
    """Yield a run and its number of workers for each input line, and print its result once the caller continues."""
    print("ready", library, version, flush=True)
    for line in sys.stdin:
        workers, milliseconds = map(int, line.split())
        run = Run(milliseconds / 1000)
        yield run, workers
        print(json.dumps(run.result()), flush=True)
        if run.errors:
            print("first error:", run.errors[0], file=sys.stderr)


def run_threads(run, workers, acquire):
    def work():
        for name in run.names():
            try:
                start = time.perf_counter()
                lock = acquire(name)
                latency = time.perf_counter() - start
                run.record(latency, lock.release())
            except Exception as e:
                run.errors.append(repr(e))

    with ThreadPoolExecutor(workers) as pool:
        for _ in range(workers):
            pool.submit(work)


async def run_tasks(run, workers, client):
    async def work():
        for name in run.names():
            try:
                start = time.perf_counter()
                grant = await client.lock(name, timeout=TIMEOUT)
                latency = time.perf_counter() - start
                run.record(latency, await grant.release())
            except Exception as e:
                run.errors.append(repr(e))

    await asyncio.gather(*(work() for _ in range(workers)))


def load_mortise(endpoints):
    with mortise.Client([f"http://{e}" for e in endpoints], ttl=TTL) as client:
        for run, workers in runs("mortise-lock", VERSION):
            run_threads(run, workers, lambda name: client.lock(name, timeout=TIMEOUT))


async def load_mortise_asyncio(endpoints):
    async with mortise.AsyncClient([f"http://{e}" for e in endpoints], ttl=TTL) as client:
        pending = runs("mortise-lock", VERSION)
        # Another thread waits for the input, because the client's timers need the event loop between runs too.
        while item := await asyncio.to_thread(next, pending, None):
            run, workers = item
            await run_tasks(run, workers, client)


def load_etcd(endpoints):
    """The library's recipe takes three requests per pair, because it grants a lease for each lock."""

    def acquire(name):
        lock = client.lock(name, ttl=TTL)
        if not lock.acquire(timeout=TIMEOUT):
            raise TimeoutError(name)
        return lock

    host, port = endpoints[0].rsplit(":", 1)  # Mortise's client also sends all its calls to one member
    with pyetcd.client(host, int(port), timeout=TIMEOUT) as client:
        for run, workers in runs("etcd-sdk-python", importlib.metadata.version("etcd-sdk-python")):
            run_threads(run, workers, acquire)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["mortise", endpoints]:
            load_mortise(endpoints.split(","))
        case ["mortise-asyncio", endpoints]:
            asyncio.run(load_mortise_asyncio(endpoints.split(",")))
        case ["etcd", endpoints]:
            load_etcd(endpoints.split(","))
        case _:
            sys.exit("usage: load.py mortise|mortise-asyncio|etcd HOST:PORT,...")
