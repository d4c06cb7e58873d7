"""A firewall's input rule that denies a port by name also closes it when it is published."""

import socket

import pytest

from overlay import node
from overlay.api import PublishedPort
from overlay.hostfirewall.host import list_denied
from tests.netns.overlay.hosts import eventually, overlay, play, publish

pytestmark = pytest.mark.netns

# The client has these addresses, each with an IPv6 twin.
FRIEND, STRANGER = ("192.0.2.254", "2001:db8::fe"), ("192.0.2.200", "2001:db8::c8")

# In the manner of ufw: its own chains, a rate limit, and a port that is only kept from the log.
IPTABLES = """for pair in iptables-KIND,192.0.2.254 ip6tables-KIND,2001:db8::fe; do
  t="${pair%,*} -w"; friend=${pair#*,}
  $t -N user; $t -N refuse; $t -N ufw-skip-to-policy-input
  $t -A refuse -j REJECT; $t -A ufw-skip-to-policy-input -j DROP
  $t -A user -s $friend -p tcp --dport 8080 -m comment --comment 'a -j b' -j ACCEPT
  $t -A user -p tcp -m multiport --dports 22,8000:8080 -j refuse
  $t -A user -p udp --dport 8081 -j DROP
  $t -A user -p tcp --dport 8081 -m connlimit --connlimit-above 50 -j refuse
  $t -A INPUT -p ipv6-icmp -j ACCEPT
  $t -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
  $t -A INPUT -i lo -j ACCEPT; $t -A INPUT -j user
  $t -A INPUT -p tcp --dport 8081 -j ufw-skip-to-policy-input
  $t -A INPUT -p tcp ! --dport 22 -j DROP; $t -P INPUT DROP
done"""
# In the manner of firewalld: zones, and translated connections are accepted first.
NFTABLES = """nft -f - <<END
table inet filter {
  set friends { type ipv4_addr; flags interval; elements = { 192.0.2.252/30, 10.0.0.1 }; }
  chain zone {
    ip saddr @friends tcp dport 8080 accept
    ip6 saddr . tcp dport { 2001:db8::fe . 8080, 2001:db8::c8 . 22 } accept
    tcp dport 8081 limit rate over 50/second drop
    udp dport 8081 drop
    tcp dport { 22, 8000-8080 } ct state new counter reject
    tcp dport != 22 reject
  }
  chain input {
    type filter hook input priority 10; policy drop;
    ct state vmap { established : accept, invalid : drop }
    ct status dnat accept
    meta l4proto ipv6-icmp accept
    iifname vmap { "lo" : accept, "up0" : jump zone }
  }
}
END"""
FIREWALLS = {
    "nftables": (NFTABLES, "nft flush chain inet filter zone"),
    **{
        kind: (
            IPTABLES.replace("KIND", kind),
            f"for v in '' 6; do ip${{v}}tables-{kind} -w -F user; done",
        )
        for kind in ("nft", "legacy")
    },
}


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    """Shorten the time until a change is noticed."""
    monkeypatch.setattr(node, "CHECK_SECONDS", 0.2)


def connects(source, address, port):
    """Tell whether the client on the switch gets through from one of its addresses."""
    try:
        socket.create_connection((address, port), 1, source_address=(source, 0)).close()
    except OSError:
        return False
    return True


async def serve_two_ports(cluster):
    """Publish 8080 and 8081 for a task on the second node; return it and a task on the first."""
    one, two = cluster.hosts
    network = cluster.add(overlay())
    client, web = await cluster.run(one, 10, network), await cluster.run(two, 11, network)
    cluster.ip(f"addr add {STRANGER[0]}/24 dev sw0")
    cluster.ip(f"addr add {STRANGER[1]}/64 dev sw0 nodad")
    for number in (8080, 8081):
        await publish(cluster, (two, web), number=number)
    ports = (
        PublishedPort(published_port=n, protocol="tcp", target_port=80, backends=(web.address,))
        for n in (8080, 8081)
    )
    await two.do(two.bridge.publish(tuple(ports)))
    return web, client


async def await_answers(port, sources, hosts, *, is_open):
    """Wait until all these clients get through at all these nodes, or none does."""

    async def is_so():
        return all(
            connects(source, address, port) == is_open
            for host in hosts
            for source, address in zip(sources, (host.address, host.address6), strict=True)
        )

    await eventually(is_so)


@pytest.mark.parametrize("firewall", FIREWALLS)
def test_denied_port_closes_after_earlier_allowances(tmp_path, firewall):
    """Each node judges its own clients. Catch-alls, rates and other protocols close nothing."""
    enable, disable = FIREWALLS[firewall]

    async def scenario(cluster):
        one, two = cluster.hosts
        web, client = await serve_two_ports(cluster)
        async with cluster.tcp_server(web, 80, "web", family=socket.AF_INET6):
            two.sh(enable)
            await await_answers(8080, STRANGER, [two], is_open=False)
            await await_answers(8080, STRANGER, [one], is_open=True)
            one.sh(enable)
            await await_answers(8080, STRANGER, [one], is_open=False)
            await await_answers(8080, FRIEND, cluster.hosts, is_open=True)
            await await_answers(8081, STRANGER, cluster.hosts, is_open=True)
            assert (await cluster.ask(client, one.address, 8080)).server == "web"
            assert (await cluster.ask(two.namespace, "127.0.0.1", 8080)).server == "web"

            async def report():
                return list_denied([("tcp", 8080), ("tcp", 8081)])

            assert await one.do(report()) == [("tcp", 8080)]
            one.sh(disable)
            await await_answers(8080, STRANGER, [one], is_open=True)
            assert "swarm_denied" not in one.sh("nft list tables")

    play(scenario, tmp_path)


def test_denial_holds_for_ipv6_clients_of_an_ipv4_program(tmp_path):
    """The daemon relays them, so their packets are not forwarded."""

    async def scenario(cluster):
        two = cluster.hosts[1]
        web, _ = await serve_two_ports(cluster)
        async with cluster.tcp_server(web, 80, "web"):
            assert (await cluster.ask(None, two.address6, 8080)).server == "web"
            two.sh("ip6tables-nft -A INPUT -s 2001:db8::c8 -p tcp --dport 8080 -j REJECT")

            async def is_closed():
                return not connects(STRANGER[1], two.address6, 8080)

            await eventually(is_closed)
            assert connects(FRIEND[1], two.address6, 8080)

    play(scenario, tmp_path)
