"""The chain that tells which IPv6 ports are in force."""

from overlay.api import PublishedPort
from overlay.gwbridge import ipv6_rules, rules
from overlay.instance import Instance


def test_no_marker_stands_while_ports_change():
    """A daemon may be killed after any transaction, and the next one believes a marker."""
    port = PublishedPort(published_port=80, protocol="tcp", target_port=80, backends=("10.0.0.2",))
    texts = ipv6_rules.changes(Instance(), ("all-old", {}), ("all-new", rules.check_ports([port])))
    assert [("all-old" in one, "all-new" in one) for one in texts] == [(True, False), (False, True)]
