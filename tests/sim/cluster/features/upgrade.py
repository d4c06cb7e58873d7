"""The cluster begins at the previous feature level, and its nodes are upgraded one by one."""

import contextlib
from unittest import mock

from msgspec.structs import replace

from node.host import machine
from node.managers import membership
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.world import get_world
from tests.sim.cluster.feature import Feature

_FAULTS = ("unplug", "isolate", "fill-disk", "fail-disk")


class Upgrade(Feature):
    """After `upgrade HOST`, its next daemon reports today's level. All run today's code."""

    is_alone = True
    likes = ("secret", "wiring")

    @staticmethod
    def draw_lines(rng, managers, hosts):
        options = (
            "-d --no-resolve-image --replicas 2 --mount source=old-{{.Task.Slot}},target=/data"
        )
        yield f"n1$ service create {options} --name old web:1\nwait 4"
        for host in rng.sample(hosts, len(hosts)):
            fault = f"after {3 * rng.random():.3f} {rng.choice(_FAULTS)} leader for 5"
            yield f"upgrade {host}\nafter 0 restart {host} for 1\n{fault}"
        while True:
            yield f"{rng.choice(managers)}$ service update -d --replicas {rng.randint(0, 3)} old"

    @contextlib.contextmanager
    def install(self):
        self._upgraded, self._levels, describe = set(), {}, machine.EngineDescription

        def describe_engine(**fields):
            return describe(**fields | {"feature_level": self._levels[get_world().host.name]})

        def found_cluster(*arguments, create=membership._first_cluster, **options):
            cluster = create(*arguments, **options)
            spec = replace(cluster.spec, refuses_harm=False)
            return replace(cluster, spec=spec, feature_level=PREVIOUS_LEVEL)

        with (
            # A cluster from before 0.4 still only warns of harm.
            mock.patch.object(membership, "_first_cluster", found_cluster),
            mock.patch.object(machine, "EngineDescription", describe_engine),
        ):
            yield

    def list_models(self, host):
        self._levels[host.name] = FEATURE_LEVEL if host.name in self._upgraded else PREVIOUS_LEVEL
        return {}

    def perform(self, words):
        self._upgraded.update(self.cluster.hosts[name].name for name in words)

    def repair(self):
        self._upgraded.update(self.cluster.hosts)
        for host in self.cluster.hosts.values():
            if self._levels[host.name] != FEATURE_LEVEL:
                host.kill()
                host.start()

    def check(self, manager):
        if (level := self.cluster.hosts[manager].store.view().feature_level) != FEATURE_LEVEL:
            yield f"an upgrade does not end: the level is {level}"


FEATURE = Upgrade
