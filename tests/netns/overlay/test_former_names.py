"""A node with its own state directory keeps the plain names that an older version used."""

from __future__ import annotations

from typing import Any

import pytest

from node.process.formernames import claim_former_names
from node.settings.options import read_options
from overlay.api import PublishedPort

pytestmark = pytest.mark.netns


def options(lab: Any, name: str, run_dir: Any) -> list[str]:
    """Return the options of a node that is in a cluster."""
    state = lab.folder / name
    state.mkdir()
    (state / "node.json").touch()
    (run_dir / "netns").mkdir(parents=True, exist_ok=True)
    return [f"--state-dir={state}", f"--run-dir={run_dir}"]


def test_the_owner_adopts_the_bridge_and_no_other_daemon_does(on_node: Any) -> None:
    """Its container and its port stay, also at the next start."""

    async def scenario(lab: Any) -> None:
        old = lab.network()
        await old.start(frozenset())
        web = await old.attach(lab.container(1))
        await old.close()
        stranger = options(lab, "other", lab.folder / "other-run")
        owner = options(lab, "state", lab.folder)

        assert not claim_former_names(read_options(stranger))
        assert claim_former_names(read_options(owner))
        config = read_options(owner)
        assert not claim_former_names(config)
        assert (config.instance.bridge, config.cgroup_parent) == ("gwbr", "/swarm")
        new = lab.network(instance=config.instance)
        assert await new.start(frozenset({web.container_id})) == {web.container_id: web}
        port = PublishedPort(
            published_port=8080, protocol="tcp", target_port=80, backends=(web.address,)
        )
        await new.publish((port,))
        async with lab.tcp_server(web, 80, "web"):
            assert (await lab.ask(lab.client_namespace, lab.node, 8080)).server == "web"
        await new.destroy()

    on_node(scenario)
