"""One collection's scans leave room for those of another."""

import asyncio
from types import SimpleNamespace

import pytest

from manager.controllers.scanning import fetching, inventories
from manager.scanning.sources import StoredImage
from manager.store import View
from proto.errors import TooManyRequestsError
from tests.unit.access.conftest import BANK, SHOP
from tests.unit.control.conftest import StandingClock


@pytest.fixture
async def hanging(tmp_path, monkeypatch):
    """Provide a function that asks for scans that never end, and the queue of those that begin."""
    begun, asked = asyncio.Queue(), []

    async def hang(_files, _view, digest, _work):
        begun.put_nowait(digest)
        await asyncio.Event().wait()

    def ask(collection, *digests):
        asked.extend(asyncio.create_task(scans.of(StoredImage(d), collection)) for d in digests)
        return asked[-1]

    monkeypatch.setattr(fetching, "from_store", hang)
    manager = SimpleNamespace(store=SimpleNamespace(view=View.empty))
    files = SimpleNamespace(manager=lambda: manager)
    scans = inventories.Inventories(files, None, list, tmp_path, StandingClock())
    yield ask, begun
    await scans.close()
    await asyncio.gather(*asked, return_exceptions=True)


async def test_hanging_scans_of_a_team_leave_room_for_another(hanging):
    """It neither takes the last place nor fills the queue."""
    ask, begun = hanging
    with pytest.raises(TooManyRequestsError):
        await ask(SHOP, *(f"shop{number}" for number in range(inventories.WAITING_SCANS_MAX)))
    ask(BANK, "bank")
    assert {await begun.get(), await begun.get()} == {"shop0", "bank"}


async def test_root_collection_gets_all_places(hanging):
    """A cluster without teams loses no parallelism."""
    ask, begun = hanging
    ask("/", "a", "b")
    assert {await begun.get(), await begun.get()} == {"a", "b"}
