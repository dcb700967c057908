"""The client in a process that forks, exits, collects garbage or lacks descriptors."""

import queue
import subprocess
import sys
import textwrap
from unittest import mock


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
        client._driver._post(gc.collect)  # any allocation may start a collection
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


def test_queues_that_are_replaced_after_the_import(a, name):
    """A worker of gunicorn with --preload applies gevent's patches then. A native queue would block all greenlets."""
    a.describe(name)
    with mock.patch.object(queue, "SimpleQueue", wraps=queue.SimpleQueue) as replacement:
        a.describe(name)
    assert replacement.called
