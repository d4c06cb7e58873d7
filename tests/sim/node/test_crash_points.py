"""The real daemon is killed between two instructions of its life: the next one goes on."""

import asyncio
import itertools

import pytest

from engine.interfaces.backend import InitRequest
from node.statemachine import events as on
from node.steps import Steps

from .simulation import Simulation, simulate

CHANGES = {
    "leave": (lambda node: node.swarm_leave(force=True), "inactive"),
    "force a new cluster": (
        lambda node: node.swarm_init(InitRequest(force_new_cluster=True)),
        "active",
    ),
}


@pytest.mark.parametrize(("change", "state"), CHANGES.values(), ids=CHANGES)
def test_the_next_start_goes_on_after_every_instruction(change, state, tmp_path, monkeypatch):
    """No state is left that cannot be taken up, and a node that leaves has left."""
    carry_out = Steps.carry_out
    left: list[int] = []

    async def counted(steps, instruction):
        """Stand still for ever when it is time to be killed."""
        outcome = await carry_out(steps, instruction)
        if left:
            left[0] -= 1
            if left[0] == 0:
                reached.set()
                await asyncio.Event().wait()
        return outcome

    async def story(host: Simulation) -> None:
        host.machine.is_rough = False
        await host.found()
        await host.start()
        node = host.node
        assert node is not None
        left[:] = [count]
        changing = asyncio.ensure_future(host.call(lambda: change(node)))
        stopped = asyncio.ensure_future(reached.wait())
        await asyncio.wait({changing, stopped}, return_when=asyncio.FIRST_COMPLETED)
        stopped.cancel()
        is_whole.append(changing.done())
        if changing.done():
            changing.result()
        left.clear()
        host.kill()
        await asyncio.gather(changing, return_exceptions=True)
        await host.start()
        await asyncio.sleep(60)
        assert host.node is not None
        assert host.node.state == state
        assert host.config.identity_file.exists() == (state == "active")

    monkeypatch.setattr(Steps, "carry_out", counted)
    for count in itertools.count(1):
        is_whole: list[bool] = []
        reached = asyncio.Event()
        (tmp_path / str(count)).mkdir()
        simulate(count, tmp_path / str(count), story)
        if is_whole[0]:
            assert count > 5
            return


@pytest.mark.parametrize("is_interrupted", [True, False])
def test_a_start_removes_only_the_log_of_a_founding_that_was_interrupted(
    is_interrupted, tmp_path, monkeypatch
):
    """One that was completed stays, even if the node's identity is lost afterwards."""
    carry_out = Steps.carry_out

    async def story(host: Simulation) -> None:
        segment, reached = host.config.raft_dir / "segment", asyncio.Event()

        async def watched(steps, instruction):
            outcome = await carry_out(steps, instruction)
            if isinstance(instruction, on.CreateCluster):
                # The log itself is on a disk in memory, so this file stands for it.
                segment.parent.mkdir(exist_ok=True)
                segment.write_text("a secret")
                if is_interrupted:
                    reached.set()
                    await asyncio.Event().wait()
            return outcome

        monkeypatch.setattr(Steps, "carry_out", watched)
        monkeypatch.setattr(host, "look", lambda _store: None)  # It knows only its own cluster.
        host.machine.is_rough = False
        await host.start()
        node, request = host.node, InitRequest(advertise_addr="10.0.0.1")
        founding = asyncio.ensure_future(host.call(lambda: node.swarm_init(request)))
        await (reached.wait() if is_interrupted else founding)
        host.kill()
        await asyncio.gather(founding, return_exceptions=True)
        host.config.identity_file.unlink(missing_ok=True)

        await host.start()

        assert is_interrupted is not segment.exists()
        assert not host.config.founding_file.exists()

    simulate(1, tmp_path, story)
