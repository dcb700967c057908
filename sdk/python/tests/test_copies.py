"""Copies of a process that the client cannot notice, as after a snapshot."""

import subprocess
import sys

# The fork runs no handlers and keeps the process ID. The copies would share an epoll descriptor and a connection.
PROGRAM = """
import asyncio, ctypes, os, selectors, sys, mortise

name, pid = sys.argv[1], os.getpid()
os.getpid = lambda: pid
run = asyncio.SelectorEventLoop(selectors.PollSelector()).run_until_complete

async def warm_up():
    client = mortise.AsyncClient.from_env(ttl=600)
    await (await client.lock(name)).release()
    client._driver._connections.clear()
    await asyncio.sleep(0.5)
    return client

async def try_lock():
    try:
        grant = await client.lock(name, timeout=0)
        print("granted", flush=True)
        return grant
    except mortise.HeldError:
        print("held", flush=True)

client = run(warm_up())
granted, go = os.pipe()
child = ctypes.PyDLL(None).fork()
if child == 0:
    os.read(granted, 1)
    run(try_lock())
    run(client.close())
    os._exit(0)
grant = run(try_lock())
os.write(go, b".")
os.waitpid(child, 0)
print("released", run(grant.release()))
run(client.close())
"""


def test_copies_of_an_idle_client_do_not_share_a_lock(name: str) -> None:
    result = subprocess.run([sys.executable, "-c", PROGRAM, name], capture_output=True, text=True, timeout=120)
    assert result.stdout == "granted\nheld\nreleased True\n", result.stderr
