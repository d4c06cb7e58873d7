"""All rules that Swarm writes: their names, their trial, and their conversion from and to 0.4."""

import json
import re

import pytest
from structlog.testing import capture_logs

from node.doctor.trial import HostTrial, list_optional_rules, list_required_rules
from overlay.hostfirewall.notes import note_replication_port
from overlay.instance import Instance
from overlay.kernel import nft as nft_module
from overlay.kernel.netns import in_new_thread, pin, unpin
from overlay.preflight import required
from overlay.renaming import add_prefix, remove_prefix, rename_rules
from overlay.vxlan import underlay_rules
from proto.errors import RuntimeFailedError
from tests.support.rulenames import list_unprefixed

pytestmark = pytest.mark.netns

OWN = Instance()


async def write_all_rules(lab):
    """Return the command that runs nft in a namespace with the tables of a node and a container."""

    def write():
        trials = [*list_required_rules(OWN), *list_optional_rules(OWN)]
        assert required.try_rules(OWN, trials) == {}
        note_replication_port(OWN.replication_table, True)
        pin(lab.folder / "all" / "rules")

    (lab.folder / "all").mkdir()
    await in_new_thread(write)
    return f"nsenter --net={lab.folder}/all/rules nft"


def list_tables(text):
    """Return the tables of a listing in order, without what counts down."""
    return sorted(re.sub(r" expires \w+", "", text).split("table "))


def test_every_name_has_the_prefix_and_survives_a_conversion(on_node):
    """The former names may be keywords, and another daemon's tables are left alone."""

    async def scenario(lab):
        nft = await write_all_rules(lab)
        assert list_unprefixed(lab.sh(f"{nft} -j list ruleset")) == []
        lab.sh("ip link add swmesh type bridge")
        lab.sh(rf"{nft} list ruleset | sed 's/ \[invalid type]//g' | nft -f -")
        directories = [lab.folder / "all"]
        # 0.4 would never update these, so the conversion deletes them.
        unknown = re.findall(r"table \w+ \w+_(?:denied|reach)", lab.sh("nft list tables"))
        unknown = [(table, lab.sh(f"nft list {table}")) for table in unknown]
        assert unknown
        other = "nft list table ip swarm-other"
        lab.sh("nft add table ip swarm-other; nft add chain ip swarm-other input")
        commands = ("nft list ruleset", f"{nft} list ruleset", other)
        before = [list_tables(lab.sh(command)) for command in commands]

        # Only JSON can give a chain the name of a keyword.
        lab.sh("nft rename chain inet swarm_overlay sw_tunnel sw_keyword")
        await rename_rules(OWN, directories, remove_prefix)
        chain = {"family": "inet", "table": "swarm_overlay", "name": "keyword", "newname": "tunnel"}
        lab.sh(f"nft -j '{json.dumps({'nftables': [{'rename': {'chain': chain}}]})}'")
        left = re.findall(r"^table \w+ (\S+) \{\n\t\w+ sw_", lab.sh(commands[0]), re.MULTILINE)
        assert sorted(left) == ["swarm_dns", "swarm_lease", "swarm_services", "swarm_trial"]
        assert "chain output" in lab.sh(f"{nft} list table ip dns")
        for table, listing in unknown:
            assert table not in lab.sh("nft list tables")
            lab.sh(f"nft -f - <<'END'\n{listing}END")
        # As if 0.4 had been started without the conversion.
        lab.sh("nft add chain ip swarm sw_tcp-80; nft add rule ip swarm sw_tcp-80 drop")

        await rename_rules(OWN, directories, add_prefix)
        assert [list_tables(lab.sh(command)) for command in commands] == before
        with capture_logs() as logs:
            await rename_rules(OWN, directories, add_prefix)
        assert logs == []

        hostile = 'table inet swarm_services { chain x { comment "include"; }; }'
        lab.sh(f"{nft} '{hostile}'")
        with capture_logs() as logs:
            await rename_rules(OWN, directories, add_prefix)
        assert [entry["event"] for entry in logs] == ["rules_not_renamed"]
        unpin(lab.folder / "all" / "rules")

    on_node(scenario)


async def _work():
    pass


def test_trial_names_the_first_error_and_leaves_the_node_alone(on_node, monkeypatch):
    """Only rules that every service needs keep a node out of a cluster."""

    async def scenario(lab):
        host, before = HostTrial(OWN, _work), lab.sh("nft list ruleset; ip link")
        assert await host.check() == []
        monkeypatch.setattr(underlay_rules, "sources_text", lambda *_: "flush table bridge none\n")
        await host.require()
        assert [check.grade for check in await host.check()] == ["warning"]

        monkeypatch.setattr(underlay_rules, "_PORT", "counter ")
        version = lab.sh("nft --version").split()[1].removeprefix("v")
        said = f"nftables {version} rejects the rules for overlay networks: .*syntax error.*counter"
        with pytest.raises(RuntimeFailedError, match=said):
            await host.require()
        assert lab.sh("nft list ruleset; ip link") == before

        monkeypatch.setattr(nft_module, "_LIBRARY", "libnone.so.1")
        with pytest.raises(RuntimeFailedError, match="install the package nftables"):
            await host.require()
        monkeypatch.undo()

    on_node(scenario)
