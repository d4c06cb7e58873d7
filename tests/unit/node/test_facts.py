"""What the node says of itself."""

from node.host.machine import Machine, RuntimeFacts, describe, read_machine
from node.monitoring.facts import engine_id_of, facts_of
from node.settings.config import DaemonConfig


def test_a_daemon_has_an_id_of_its_own():
    """The same at each start, another on another machine or in another directory."""
    machine = "b08dfa6083e7567a1921a715000001fb"
    one = engine_id_of(machine, "/var/lib/swarm")
    assert one == engine_id_of(machine, "/var/lib/swarm")
    assert len({one, engine_id_of("another", "/var/lib/swarm"), engine_id_of(machine, "/a")}) == 3
    assert machine not in one.replace("-", "")


def test_managers_know_the_drivers_of_a_node():
    """The same that the node's own info lists."""
    machine = Machine(
        id="m",
        hostname="w1",
        kernel="6.1.0",
        architecture="x86_64",
        operating_system="Linux",
        cpus=2,
        memory_bytes=2**30,
        version="1",
    )
    plugins = describe(machine).engine.plugins
    assert ("Log", "json-file") in plugins
    assert ("Volume", "local") in plugins
    assert plugins == tuple(sorted(plugins))


def test_info_lists_apparmor_and_cgroupns():
    """In dockerd's order, and only where containers get them."""

    def options(**runtime):
        return facts_of(
            read_machine(),
            DaemonConfig(),
            identity=None,
            state="inactive",
            error="",
            view=None,
            remotes=(),
            runtime=RuntimeFacts(name="crun", path="", **runtime),
            counts=(0, 0, 0),
            images=0,
        ).security_options

    seccomp = "name=seccomp,profile=builtin"
    assert options(cgroup_version="1") == (seccomp,)
    modern = options(cgroup_version="2", apparmor_profile="swarm-default")
    assert modern == ("name=apparmor", seccomp, "name=cgroupns")
