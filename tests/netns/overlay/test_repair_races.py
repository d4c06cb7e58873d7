"""Repairs that run at the same time as other changes, by other programs or by the daemon."""

import asyncio
import ipaddress
from pathlib import Path

import pytest

from overlay import names, node
from overlay.bridges import driver
from overlay.bridges.options import Bridge, BridgeSubnet
from overlay.gwbridge.links import CHECK_SECONDS
from overlay.instance import Instance
from overlay.vxlan import segment, underlay_rules
from proto.errors import RuntimeFailedError
from tests.netns.overlay.hosts import eventually, offer, overlay, play
from tests.netns.overlay.shell import sh

pytestmark = pytest.mark.netns

CHAIN = "chain inet swarm_overlay sw_untracked"
FLUSH_CHAIN = f"nft flush {CHAIN}"


@pytest.mark.parametrize(
    ("fault", "repairs"), [(FLUSH_CHAIN, (2,)), (FLUSH_CHAIN, (3,)), ("nft flush ruleset", (2, 3))]
)
def test_node_rules_changed_during_a_repair_come_back(tmp_path, monkeypatch, fault, repairs):
    """An update is followed by at least three repairs; `repairs` are those that the fault hits."""

    async def scenario(cluster):
        (one,) = cluster.hosts
        watch, ended = one.networks._fabric._rules, []
        note_repair = watch.note_repair

        def change_and_note():
            if len(ended) + 1 in repairs:
                sh(fault, one.namespace)
            note_repair()
            ended.append(None)

        async def is_repaired():
            is_over = len(ended) >= max(repairs)
            return is_over and "notrack" in sh(f"nft list {CHAIN} || true", one.namespace)

        monkeypatch.setattr(watch, "note_repair", change_and_note)
        await cluster.run(one, 10, cluster.add(overlay()))
        await eventually(is_repaired)

    play(scenario, tmp_path, hosts=1)


def test_task_fails_with_the_cause_of_rejected_rules(tmp_path, monkeypatch):
    """Not with that of a later change, which misses the table."""

    async def scenario(cluster):
        (one,) = cluster.hosts
        network = cluster.add(overlay())
        monkeypatch.setattr(underlay_rules, "_PORT", "counter ")
        with pytest.raises(RuntimeFailedError, match="syntax error"):
            await cluster.run(one, 10, network)
        with pytest.raises(RuntimeFailedError, match="syntax error"):
            await cluster.start(one, 10, network)
        monkeypatch.undo()
        await cluster.run(one, 10, network)

    play(scenario, tmp_path, hosts=1)


def has_dispatch_rule(container):
    """Tell whether a container still sends packets for virtual addresses to their chains."""
    listing = sh("nft list chain inet swarm_services sw_output", Path(container.netns_path))
    return "vmap" in listing


def test_container_rules_changed_before_an_update_come_back(tmp_path):
    """An update writes only its own elements, so it says nothing about the other rules."""

    async def scenario(cluster):
        (one,) = cluster.hosts
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        client = await cluster.run(one, 10, network)
        members = one.networks._fabric._members

        def change_and_update():
            sh("nft flush chain inet swarm_services sw_output", Path(client.netns_path))
            (member,) = members.containers.values()
            members.offer_to_all([member], {"10.0.1.3": ()}, {})
            return members.has_other_rules(member)

        async def is_noticed():
            async with one.networks._lock:
                return await one.networks._kernel("change rules", change_and_update)

        async def is_repaired():
            return has_dispatch_rule(client)

        assert await one.do(is_noticed())
        await eventually(is_repaired)

    play(scenario, tmp_path, hosts=1)


def test_container_rules_changed_during_a_repair_come_back(tmp_path, monkeypatch):
    """Also if that happens in two repairs in a row."""

    async def scenario(cluster):
        (one,) = cluster.hosts
        compare, flushes = segment._Rules.compare, []
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        client = await cluster.run(one, 10, network)

        def flush():
            sh("nft flush chain inet swarm_services sw_output", Path(client.netns_path))
            flushes.append(None)

        def compare_and_flush(rules, desired):
            compare(rules, desired)
            if len(flushes) < 3:
                flush()

        async def is_repaired():
            return len(flushes) == 3 and has_dispatch_rule(client)

        monkeypatch.setattr(segment._Rules, "compare", compare_and_flush)
        flush()
        await eventually(is_repaired)

    play(scenario, tmp_path, hosts=1)


def test_own_changes_of_container_rules_cause_no_repair(tmp_path, monkeypatch):
    """The kernel counts as many generations as the daemon has run transactions."""

    async def scenario(cluster):
        (one,) = cluster.hosts
        members, answers = one.networks._fabric._members, []
        has_other_rules = members.has_other_rules

        def record_answer(member):
            answers.append(has_other_rules(member))
            return answers[-1]

        monkeypatch.setattr(members, "has_other_rules", record_answer)
        network = cluster.add(overlay())
        offer(cluster, "10.0.1.2")
        for number in (10, 11, 12):
            await cluster.run(one, number, network, service="web")
        await asyncio.sleep(CHECK_SECONDS)
        answered = len(answers)

        async def is_checked():
            return len(answers) >= answered + 3

        await eventually(is_checked)
        assert not any(answers)

    play(scenario, tmp_path, hosts=1)


def test_bridge_rules_changed_while_they_are_written_come_back(on_node, monkeypatch):
    """The change comes between the transaction and the listing that later checks compare with."""
    instance = Instance().of_user_bridges()
    chain = f"chain inet {instance.bridges_table} sw_forward"
    subnet = BridgeSubnet(gateway=ipaddress.ip_interface("172.30.0.1/24"))
    bridge = Bridge(network_id="n" * 25, network="app", name="br-app", subnets=(subnet,))

    async def scenario(lab):
        bridges, flushes = driver.UserBridges(instance), []
        listed = bridges._listed

        def flush_and_list(nft):
            if not flushes:
                flushes.append(nft.run(f"flush {chain}"))
            return listed(nft)

        async def is_repaired():
            return "vmap" in lab.sh(f"nft list {chain}")

        monkeypatch.setattr(bridges, "_listed", flush_and_list)
        try:
            await bridges.start([bridge], [])
            assert flushes
            await eventually(is_repaired)
        finally:
            await bridges.close()

    on_node(scenario)


def test_container_that_restarts_during_a_check_keeps_its_new_link(on_node, monkeypatch):
    """The check misses the old link. Replacing the new one would break a join to other networks."""
    monkeypatch.setattr(node, "CHECK_SECONDS", 0.05)

    async def scenario(lab):
        network, container = lab.network(), lab.container(1)
        loop, repair, findings, indexes = asyncio.get_running_loop(), network._repair, [], []

        def read_index():
            return lab.ip(f"-o link show {names.link_name(container)}").partition(":")[0]

        def repair_during_restart(live):
            if container not in live:  # This check began before the container was attached.
                return repair(live)
            if findings:
                findings.append(repair(live))
                return findings[-1]
            asyncio.run_coroutine_threadsafe(network.detach(container), loop).result()
            findings.append(repair(live))
            asyncio.run_coroutine_threadsafe(network.attach(container), loop).result()
            indexes.append(read_index())
            return findings[-1]

        async def is_checked_again():
            return len(findings) > 1

        await network.start(frozenset())
        await network.attach(container)
        monkeypatch.setattr(network, "_repair", repair_during_restart)
        await eventually(is_checked_again)
        assert findings[0][0] == [container]
        assert [read_index()] == indexes
        assert network.repairs == 0

    on_node(scenario)
