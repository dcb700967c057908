"""The client in a process that forks, exits, collects garbage or lacks descriptors."""

import asyncio
import os
import signal
import subprocess
import sys
import textwrap
import threading

import pytest
from test_connections import gateway, peer
from test_scopes import call

import mortise


def run(program, name):
    """Run a program that has `client` and `name`, and return its output."""
    start = f"import gc, os, mortise\nclient, name = mortise.Client.from_env(ttl=600), {name!r}\n"
    command = [sys.executable, "-Wignore:This process", "-c", start + textwrap.dedent(program)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def test_finalizers_at_exit_do_not_wait(name):
    program = """
        def rows(client):
            with client, client.lock(name):
                yield
        unfinished = rows(client)
        next(unfinished)
    """
    run(program, name)


def test_finalizers_on_the_thread_of_the_client_do_not_stop_it(name):
    program = """
        def rows():
            with client.lock(name):
                yield
        gc.disable()
        cycle = [rows()]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        client._driver.post(gc.collect)  # any allocation may start a collection
        client.describe(name)  # returns after the collection, before which this thread is still in the block
        print(client.lock(name).valid)
        client.close()
    """
    assert run(program, name) == "True\n"


def test_descendant_with_the_process_id_of_the_parent(name):
    program = """
        grant, pid = client.lock(name), os.getpid()
        if os.fork() == 0:
            os.getpid = lambda: pid
            with client, client.lock(name + "/child"):
                try:
                    grant.check()
                except mortise.InvalidError:
                    print("refused", flush=True)
            os._exit(0)
        os.wait()
        client.close()
    """
    assert run(program, name) == "refused\n"


def test_descriptor_exhaustion_passes(name):
    program = """
        import contextlib, resource
        resource.setrlimit(resource.RLIMIT_NOFILE, (1100, 1100))
        with contextlib.suppress(OSError):
            while True:
                os.dup(1)
        try:
            client.lock(name)
        except mortise.UnavailableError as e:
            print("open files" in str(e))
        os.closerange(1050, 1100)  # select() fails for such descriptors
        with client, client.lock(name) as grant:
            print(grant.valid)
    """
    assert run(program, name) == "True\nTrue\n"


def test_close_frees_the_descriptors_without_a_collection(name):
    program = """
        import time
        gc.disable()
        before = len(os.listdir("/dev/fd"))
        client.lock(name).release()
        for _ in range(2):
            client.close()
            while client._driver.mailbox.serving.locked():
                time.sleep(0.01)
            print(len(os.listdir("/dev/fd")) - before)
    """
    assert run(program, name) == "0\n0\n"


def test_gevent_with_a_fork(name):
    """A worker of gunicorn with --preload applies the patches after the import. Greenlets survive a fork."""
    program = """
        import gevent, gevent.monkey, warnings
        warnings.simplefilter("ignore", gevent.monkey.MonkeyPatchWarning)
        gevent.monkey.patch_all()
        client = mortise.Client.from_env(ttl=600)
        def work():
            with client.lock(name, mode="counted", limit=2):
                gevent.sleep(0.001)
        def work_together():
            gevent.joinall([gevent.spawn(work) for _ in range(20)], raise_error=True)
        work_together()
        parent = client._driver
        if (pid := os.fork()) == 0:
            work_together()
            while parent.mailbox.serving.locked():
                gevent.sleep(0.01)
            os._exit(0)
        work_together()
        print(os.waitpid(pid, 0)[1])
        client.close()
    """
    assert run(program, name) == "0\n"


@pytest.mark.parametrize("kind", [mortise.Client, mortise.AsyncClient])
def test_close_ends_a_connection_that_a_child_has_inherited(kind):
    ended = threading.Event()

    def serve(connection, request):
        gateway()(connection, request)
        connection.recv(1)

    async def main(client):
        await call(client.describe, "a")
        if (pid := os.fork()) == 0:
            threading.Event().wait(60)
            os._exit(0)
        await call(client.close)
        return pid

    with peer(serve, on_reset=ended.set) as url:
        pid = asyncio.run(main(kind([url], request_timeout=60)))
        assert ended.wait(40)
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
