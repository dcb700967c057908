"""The conformance driver of AsyncClient. ops/test/conformance/doc.go defines its protocol."""

import asyncio
import json
import sys
from contextlib import suppress

from driver import emit, now, options, stop_reason

import mortise


async def first(*awaitables):
    done, pending = await asyncio.wait(map(asyncio.ensure_future, awaitables), return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    for task in done:
        with suppress(mortise.LostError):
            task.result()


async def watch(grant, command, stop, held_until):
    """Return the end of the time in which the client acted as holder."""
    if command["signal"]:
        await first(stop.wait(), grant.wait())
        return now()
    while (checked := now()) and grant.valid:
        held_until = checked
        if stop.is_set():
            break
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), 0.01)
    return held_until


async def hold(acquire, command, stop):
    try:
        grant = await acquire
    except mortise.HeldError, mortise.UnavailableError, asyncio.CancelledError:
        return emit(command, "abandoned")
    except mortise.MortiseError as e:
        return emit(command, "abandoned", error=repr(e))
    held_until = now()
    emit(command, "granted", held_until, token=grant.token, lost=not grant.valid)
    while True:
        held_until = await watch(grant, command, stop, held_until)
        if stop.is_set() or stop_reason(grant) not in ("suspended", ""):  # it may have resumed already
            break
        emit(command, "suspended", held_until)
        await first(stop.wait(), grant.wait_resumed())
        held_until = now()
        if stop.is_set() or not grant.valid:
            break
        emit(command, "resumed", held_until, token=grant.token)
    emit(command, "ended", held_until, reason=stop_reason(grant))
    try:
        emit(command, "released", confirmed=await grant.release())
    except mortise.LostError as e:
        emit(command, "released", lost=True, error=repr(e) if e.reason == "forced" else "")


async def main(name, ttl_ms):
    holds, stdin = {}, asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(stdin), sys.stdin)
    async with mortise.AsyncClient.from_env(name=name, ttl=int(ttl_ms) / 1000) as client:
        emit({}, "started")
        async for line in stdin:
            command = json.loads(line)
            if command["op"] == "acquire":
                stop = asyncio.Event()
                acquire = asyncio.create_task(client.lock(command["name"], **options(command)))
                holds[command["id"]] = acquire, stop, asyncio.create_task(hold(acquire, command, stop))
            else:
                acquire, stop, _ = holds[command["id"]]
                acquire.cancel()
                stop.set()


asyncio.run(main(*sys.argv[1:]))
