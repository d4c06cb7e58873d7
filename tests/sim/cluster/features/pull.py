"""A service polls a tag of an outside registry, with or without the pull-through cache."""

import itertools
from typing import ClassVar

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import StoreUser, install_store
from tests.sim.cluster.models.registry import DOMAIN
from tests.sim.cluster.models.user import check_commands, update_possible
from tests.sim.cluster.outside import Outage

_IMAGE = f"{DOMAIN}/pull:latest"
_CACHE = (
    *("enable", f"enable {DOMAIN}", f"enable --max-size 1k {DOMAIN}", "disable"),
    *(f"disable {DOMAIN}", f"rm {_IMAGE}"),
)


class Pull(Feature):
    """The word after `pull` names one of the methods `_do_…`, which gets the others."""

    rare_states = ("pull: the cache stands in for the registry", "pull: a rollback stays")
    procedures: ClassVar = {"pull-poll": ["cluster 1 1 pull", "pull move 1"]}

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        for number in itertools.count(1):
            host, move = rng.choice(managers), f"move {number}"
            others = (f"cache {host} {rng.choice(_CACHE)}", f"server {Outage.draw_words(rng)}")
            yield f"pull {rng.choice((move, move, f'rollback {host}', f'fetch {host}', *others))}"

    def install(self):
        return install_store(self.cluster)

    def set_up(self):
        self._user, self._past, self._is_cached = StoreUser(self.cluster), {}, set()
        self._do_move("0")
        self._do_cache("n1", "enable", DOMAIN)
        options = "-d --name pull --replicas 2 --update-poll 5s"
        self.cluster.require("n1", f"service create {options} {_IMAGE}")

    def perform(self, words):
        getattr(self, f"_do_{words[0]}")(*words[1:])

    def _do_move(self, number):
        registry, self._latest = self._user.registry, f"/pull {number}"
        image = registry.add_image("latest", self._latest)
        if int(number) % 2:
            image = registry.index("latest", {"linux/amd64": image})
        self._past[image["digest"]], self._possible = self._latest, {self._latest}

    def _do_server(self, *words):
        self._user.registry.outage.begin(*words)

    def _do_cache(self, host, verb, *words):
        line = " ".join(("registry cache", verb, *words))
        outcome = self._user.run(host, line, is_valid=verb == "enable" or not words or None)
        if verb != "rm":
            update_possible(self._is_cached, verb == "enable", has_failed=outcome.code)

    def _do_fetch(self, host):
        began = self.cluster.loop.time()
        outcome = self._user.run(host, f"image pull {_IMAGE}")
        is_stale = not outcome.code and list(self._past)[-1] not in outcome.output
        if is_stale and self._user.registry.outage.until < began and self._user.is_calm(began):
            self.cluster.violate(f"a pull has missed a moved tag: {outcome.output}")

    def summarize(self, manager):
        line = "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} pull"
        return self._past.get(self._user.read(manager, line).strip().partition("@")[2])

    def _do_rollback(self, host):
        self.cluster.wait(5)
        is_current = self.summarize(host) == self._latest
        has_failed = self._user.run(host, "service rollback -d pull", is_valid=None).code
        self._possible = set(self._past.values())
        if is_current and not has_failed and (command := self.summarize(host)):
            self._possible = {command}

    def _list_cached(self, manager):
        return self.cluster.require(manager, "registry cache ls").splitlines()[1:]

    def check(self, manager):
        cluster, outage = self.cluster, self._user.registry.outage
        if cluster.loop.time() < outage.until + 6:
            yield "the registry has not been polled since its fault"
        yield from check_commands(cluster, manager, "pull", self._possible, 2)
        if self._latest not in self._possible:
            cluster.reach("pull: a rollback stays")
        if any("/pull" in row for row in self._list_cached(manager)) not in self._is_cached:
            yield f"the cache is not as it was set: {self._list_cached(manager)}"
        if self._is_cached == {True}:
            yield from self._check_outage(manager)

    def _check_outage(self, manager):
        """While the registry is down, the image of a service starts on every node."""
        cluster, outage = self.cluster, self._user.registry.outage
        cluster.reach("pull: the cache stands in for the registry")
        outage.begin("fails", 60)
        cluster.require(manager, f"service create -d --name pull-all --mode global {_IMAGE}")
        while cluster.loop.time() < outage.until - 1:
            cluster.wait(1)
            if (count := len(cluster.list_running("pull-all."))) == len(cluster.hosts):
                break
        outage.begin("fails", 0)
        cluster.require(manager, "service rm pull-all")
        if count != len(cluster.hosts):
            yield f"the cache does not serve in an outage: {count} tasks run"

    def tear_down(self, manager):
        self.cluster.require(manager, "service rm pull")
        self.cluster.require(manager, "registry cache disable")

    def check_leftovers(self, manager):
        if rows := self._list_cached(manager):
            yield f"a disabled cache keeps images: {rows}"


FEATURE = Pull
