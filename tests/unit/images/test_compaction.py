"""When a manager compresses a layer."""

import asyncio
from types import SimpleNamespace

from manager.controllers.images import compaction


async def test_a_published_layer_waits_for_a_whole_round(monkeypatch, tmp_path):
    """Nodes fetch and unpack a new image in that time."""
    rounds, compacted = [], asyncio.Queue()

    class Directory:
        compressed = frozenset()

        @property
        def sizes(self):
            rounds.append(len(rounds) + 1)
            return {"sha256:large": 1 << 30, "sha256:small": 1000}

    async def compact(blob):
        await compacted.put((blob.digest, rounds[-1]))

    monkeypatch.setattr(compaction, "ROUND_SECONDS", 0.01)
    monkeypatch.setattr(compaction, "is_due", lambda view, _: view >= 3)
    loop = compaction.Compaction(SimpleNamespace(directory=Directory()), None, tmp_path)
    monkeypatch.setattr(loop, "compact", compact)
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(loop.run(SimpleNamespace(view=lambda: rounds[-1])))
        digest, number = await compacted.get()
        assert digest == "sha256:large"
        assert number >= 4
        running.cancel()
