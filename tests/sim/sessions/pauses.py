"""Stops the processes of managers, as SIGSTOP or a busy hypervisor does."""

import asyncio
from unittest import mock

from tests.sim.node.loop import PROGRAM


async def pause_managers(story, names, seconds):
    """Hold back all callbacks of these managers; their kernels still acknowledge data."""
    world, held, run = story.world, [], asyncio.Handle._run
    programs = {world.managers[name].program for name in names}

    def run_or_hold(handle):
        if handle._context.get(PROGRAM) in programs:
            held.append(handle)
        else:
            run(handle)

    def resume(handle):
        if not handle.cancelled():
            run(handle)

    for call in story.network.calls:
        if call.target in names:
            call.ignore_pings(seconds)
    with mock.patch.object(asyncio.Handle, "_run", run_or_hold):
        await asyncio.sleep(seconds)
    # The worst order: timeouts come before the data that has arrived meanwhile.
    for handle in sorted(held, key=lambda handle: not isinstance(handle, asyncio.TimerHandle)):
        world.loop.call_soon(resume, handle, context=story.network.context)
