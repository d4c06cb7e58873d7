"""A stack with a database, a migration, a config and a secret is deployed and rolled back."""

import itertools
import json
from functools import partial
from typing import ClassVar, NamedTuple

from tests.sim.cluster.containers import IMAGES, Container
from tests.sim.cluster.feature import Feature

_MIGRATIONS = {
    "replicated": "migrate",
    "replicated-job": "migrate-job",
    "global-job": "migrate-all",
}
"""Their names, since a service cannot change its mode."""


class _Release(NamedTuple):
    version: str = "0"
    web: str = "web"
    image: str = "web:1"
    replicas: str = "1"
    order: str = "stop-first"
    migration: str = "job:1"
    mode: str = "replicated"
    db: str = "db"
    text: str = "a"

    @property
    def is_good(self):
        return "crash:1" not in self

    def compose(self):
        """Return the compose file."""
        needs, variables = {self.db: {"condition": "service_healthy"}}, {"VERSION": self.version}
        services = {
            self.db: {
                "image": "web:1",
                "volumes": ["data:/data"],
                "healthcheck": {"test": "true", "interval": "2s"},
            }
        }
        if self.migration != "none":
            name = _MIGRATIONS[self.mode]
            services[name] = {"image": self.migration, "environment": variables, "restart": "no"}
            services[name] |= {"depends_on": needs, "deploy": {"mode": self.mode}}
            needs = {name: {"condition": "service_completed_successfully"}}
        services[self.web] = {
            "image": self.image,
            "environment": variables | {"TITLE": "${TITLE}"},
            "depends_on": needs,
            "configs": ["text"],
            "secrets": ["key"],
            "deploy": {"replicas": int(self.replicas), "update_config": {"order": self.order}},
        }
        return json.dumps(
            {
                "services": services,
                "volumes": {"data": {"labels": {"swarm.volume.writers": "one"}}},
                "configs": {"text": {"content": self.text}},
                "secrets": {"key": {"environment": "KEY"}},
            }
        )


_CHOICES = {
    "web": ("web", "front"),
    "image": ("web:1", "web:2", "web:3", "crash:1"),
    "replicas": ("1", "2", "3"),
    "order": ("stop-first", "start-first"),
    "migration": ("job:1", "job:1", "crash:1", "none"),
    "mode": tuple(_MIGRATIONS),
    "db": ("db", "store"),
    "text": ("a", "b", "c"),
}


class App(Feature):
    """`app HOST deploys|awaits FIELD=VALUE…`, and `app HOST repeats|rolls-back|removes`."""

    rare_states = ("a migration fails", "a deployment's outcome is unknown")
    procedures: ClassVar = {
        "migration": ["cluster 1 1 app", "app n1 awaits", "app n1 deploys version=1 text=b"],
        "retire": ["cluster 1 1 app", "app n1 awaits", "app n1 deploys version=1 web=front"],
    }

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        for version in itertools.count(1):
            fields = [f"{k}={rng.choice(v)}" for k, v in _CHOICES.items() if rng.random() < 0.5]
            verb = rng.choice(("deploys", "awaits"))
            yield " ".join(["app", rng.choice(managers), verb, f"version={version}", *fields])
            if verb := rng.choice(("", "", "repeats", "rolls-back", "rolls-back", "removes")):
                yield f"app {rng.choice(managers)} {verb}"

    def set_up(self):
        cluster = self.cluster
        self._releases, self._possible, self._proven = {}, [None], []
        self._migrated, self._is_withdrawn, self._is_rolled_back = set(), False, False
        self._is_half_removed, self._repeated = False, set()
        cluster.require("n1", "stack env set app TITLE=Shop")
        cluster.require("n1", "stack env set app KEY --secret", "sesame")
        for host in cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))
            host.on_exit.append(partial(self._see_exit, host))

    def announce(self, words):
        self._is_withdrawn |= words[0] == "node"

    def _see_start(self, host, config):
        container = Container(host, config)
        if container.service in {"app_web", "app_front"}:
            release = self._releases[container.variables["VERSION"]]
            later = itertools.dropwhile(release.version.__ne__, self._releases)
            if release.migration != "none" and self._migrated.isdisjoint(later):
                self.cluster.violate(f"a version starts before its migration: {release}")

    def _see_exit(self, host, config, code):
        if not config.name.startswith("app_migrate"):
            return
        version = Container(host, config).variables["VERSION"]
        may_repeat = self.cluster.faults or self._is_withdrawn or self._is_rolled_back
        mode = self._releases[version].mode
        is_run_again = mode == "replicated-job" and version in self._repeated  # As in Docker.
        may_repeat = may_repeat or is_run_again or mode == "global-job"
        if code:
            self.cluster.reach("a migration fails")
        elif version in self._migrated and not may_repeat:
            self.cluster.violate(f"a migration runs twice: version {version}")
        else:
            self._migrated.add(version)

    def _compose_command(self, release, option):
        (file := self.cluster.root / "app.yml").write_text(release.compose())
        return f"stack deploy {option} --prune --resolve-image never -c {file} app"

    def perform(self, words):
        cluster, (host, verb, *fields) = self.cluster, words
        if verb == "removes":
            self._is_half_removed = bool(cluster.run(host, "stack rm app").code)
            self._expect([None], not self._is_half_removed)
            self._proven = []
        elif verb == "rolls-back":
            self._roll_back(host)
        elif verb == "repeats":
            if self._proven:
                self._repeated.add(self._proven[-1].version)
                cluster.attempt(host, self._compose_command(self._proven[-1], "--dry-run"))
                cluster.attempt(host, self._compose_command(self._proven[-1], "-d"))
                cluster.attempt(host, "stack history app")
        else:
            release = _Release(**dict(field.split("=") for field in fields))
            self._deploy(host, release, waits=verb == "awaits" and not self._is_withdrawn)

    def _expect(self, releases, is_certain):
        self._possible = releases + ([] if is_certain else self._possible)

    def _deploy(self, host, release, *, waits):
        cluster, proven, self._proven = self.cluster, self._proven, []
        self._releases[release.version] = release
        line = self._compose_command(release, "--wait -q" if waits else "-d")
        if waits and not release.is_good:
            if is_done := cluster.run(host, line).code == 0 and not cluster.faults:
                cluster.violate(f"a broken deployment is reported as a success: {release}")
        elif not (is_done := cluster.attempt(host, line)):
            cluster.reach("a deployment's outcome is unknown")
        self._expect([release], is_done)
        self._is_half_removed &= not is_done
        if is_done and waits and not cluster.faults:
            self._proven = [*proven, release]
            for finding in self._compare_web(release):
                cluster.violate(f"stack deploy --wait returns too early: {finding}")

    def _roll_back(self, host):
        proven, self._proven = self._proven, []
        self.cluster.run(host, "stack diff app")
        if len(proven) > 1:
            self._expect([proven[-2]], self.cluster.attempt(host, "stack rollback -d app"))
        else:
            self._is_rolled_back = True
            self.cluster.run(host, "stack rollback -d app")
            self._expect(list(self._releases.values()), is_certain=False)

    def _compare_web(self, release):
        found = [
            (c.variables["VERSION"], c.variables["TITLE"], " ".join(c.config.argv), c.files)
            for c in self.cluster.list_running(f"app_{release.web}.")
            if c.is_serving
        ]
        files = {"/text": release.text, "/run/secrets/key": "sesame"}
        wanted = [(release.version, "Shop", IMAGES[release.image], files)] * int(release.replicas)
        if found != wanted:
            yield f"a stack does not run as its file says: {found}, not {wanted}"

    def _find_release(self, manager):
        """Return the release for which the plan is empty."""
        cluster = self.cluster
        if None in self._possible and "app_" not in cluster.require(manager, "service ls"):
            return None
        for release in filter(None, dict.fromkeys(self._possible)):
            plan = cluster.run(manager, self._compose_command(release, "--dry-run"))
            cluster.note("plan", version=release.version, text=plan.output + plan.errors)
            if "VERSION" not in plan.output and "create" not in plan.output and plan.code != 1:
                return release
        cluster.violate(f"a stack is none of its files: {self._possible}")
        return None

    def repair_services(self, manager):
        if self._is_half_removed:
            self._deploy_fix(manager)
            return
        self._final = self._find_release(manager)
        self._may_have_failed = bool(self.cluster.faults) or self._is_withdrawn
        if self._final and not self._final.is_good:
            self._deploy_fix(manager)

    def _deploy_fix(self, manager):
        self._final = self._releases["fix"] = _Release(version="fix")
        self._may_have_failed = False
        self.cluster.require(manager, self._compose_command(self._final, "-d"))

    def _is_paused(self, manager, name):
        services = (
            s for s in self.cluster.inspect(manager, "service") if s["Spec"]["Name"] == name
        )
        return any(s.get("UpdateStatus", {}).get("State") == "paused" for s in services)

    def check(self, manager):
        if release := self._final:
            tasks = self.cluster.list(manager, "stack ps app") if self._may_have_failed else ()
            has_failed = any(task["Error"] for task in tasks)
            if self._may_have_failed and not has_failed:  # A short history forgets the task.
                has_failed = self._is_paused(manager, f"app_{release.web}")
            if has_failed and any(self._compare_web(release)):
                self._deploy_fix(manager)
            yield from self._compare_web(release := self._final)
        wanted = {f"app_{release.web}", f"app_{release.db}"} if release else set()
        if (found := {c.service for c in self.cluster.list_running("app_")}) != wanted:
            yield f"a stack has the wrong services: {sorted(found)}, not {sorted(wanted)}"

    def summarize(self, _manager):
        return sorted((c.service, str(c.files)) for c in self.cluster.list_running("app_"))

    def tear_down(self, manager):
        self.cluster.run(manager, "stack rm app")
        self.cluster.require(manager, "stack env rm app TITLE KEY")

    def check_leftovers(self, manager):
        for kind in ("secret", "config", "network"):
            if "app_" in self.cluster.require(manager, f"{kind} ls"):
                yield f"something is left over: a {kind} of a stack"


FEATURE = App
