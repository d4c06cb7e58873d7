"""The restore of a replicated volume happens once."""

import asyncio
import contextlib
from unittest.mock import AsyncMock, Mock

from worker.backups import restoring, swapping


async def test_installed_backup_gets_its_receipt_although_the_leader_is_lost(monkeypatch, tmp_path):
    """Otherwise the next leader would restore it again, over what the tasks have written since."""

    async def install():
        work.cancel()
        await asyncio.sleep(0)

    monkeypatch.setattr(restoring, "check_copy_fits", AsyncMock())
    session, volume = Mock(stop_tasks=contextlib.nullcontext), Mock(path=tmp_path / "_data")
    session.host.find_tasks.return_value = []
    session.host.agent.gate().stage_state.return_value = contextlib.nullcontext(install)
    work = asyncio.create_task(restoring.install_in_replica(session, volume, volume, "job"))
    await asyncio.wait([work])
    assert swapping.is_restored_by(volume, "job")
