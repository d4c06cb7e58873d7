"""Two colleagues with Restricted Control take turns at one stack, while nodes change roles."""

import json
import math
import random

from proto.objects import NodeAvailability, NodeRole, Task
from tests.sim.cluster.client import run_command
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import install_store
from tests.sim.cluster.oracles.stability import is_stopped, is_usable
from tests.support.mockregistry import layer

_USERS = ("carol", "dave")
_PATH, _OTHER = "/Shared/team", "/Shared/other"
_IMAGE = "team:1"
_EVICTION_SECONDS = 5.0


def _compose(version, rng):
    """Return the file of a version. Only `web` differs, but each copy has its own spelling."""

    def shuffle(*values):
        return rng.sample(values, len(values))

    def describe(*mounts, version="0"):
        return {
            "image": _IMAGE,
            "environment": shuffle(f"VERSION={version}", "LANG=C", "TZ=UTC"),
            "configs": [{"source": "page", "target": rng.choice(("page", "/page"))}],
            "secrets": [{"source": "key", "target": rng.choice(("key", "/run/secrets/key"))}],
            "cap_drop": shuffle("CHOWN", "KILL"),
            "volumes": shuffle("/cache", "/spool", *mounts),
        }

    services = {"web": describe(version=version), "db": describe("data:/data")}
    services["web"]["deploy"] = {"replicas": 3}
    return {
        "services": services,
        "volumes": {"data": {"labels": {"swarm.volume.writers": "one"}}},
        "configs": {"page": {"content": "text"}},
        "secrets": {"key": {"file": "key"}},
    }


class Team(Feature):
    """`team HOST USER deploys VERSION`, `rolls-back` or `moves`. A deployment moves it back."""

    rare_states = ("a colleague rolls back", "a team's task leaves a manager")

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            for _ in range(3):
                verb = rng.choice((f"deploys {rng.randint(0, 2)}",) * 2 + ("rolls-back", "moves"))
                yield f"team {rng.choice(managers)} {rng.choice(_USERS)} {verb}"
            if len(managers) > 1:
                host, other = rng.sample(managers, 2)
                changes = (
                    "availability drain",
                    "role worker",
                    "availability active",
                    "role manager",
                )
                yield "\n".join(f"{host}$ node update --{c} {other}\nwait 3" for c in changes)

    def install(self):
        return install_store(self.cluster)

    def set_up(self):
        cluster, self._rng = self.cluster, random.Random(f"{self.cluster.seed}/team")
        self._folder, self._author, self._has_credentials = cluster.root / "team", "", True
        self._workers = {name for name, host in cluster.hosts.items() if not host.store}
        self._had_worker_at, self._may_move = -math.inf, False
        self._folder.mkdir()
        (self._folder / "key").write_text("sesame")
        cluster.require("n1", f"collection create {_PATH}")
        cluster.require("n1", f"collection create {_OTHER}")
        for user in _USERS:
            for line in (
                f"user create {user}",
                f"grant create --subject {user} --role restricted-control --collection {_PATH}",
                f"grant create --subject {user} --role restricted-control --collection {_OTHER}",
                f"client create {user} --user {user} -o {self._folder / user}",
            ):
                cluster.require("n1", line)
        (archive := self._folder / "image.tar").write_bytes(layer({"team": b""}))
        cluster.require("n1", f"""image import -c 'CMD ["/web"]' {archive} {_IMAGE}""")
        cluster.require("n1", f"image move --collection {_PATH} {_IMAGE}")
        cluster.require("n1", f"image publish {_IMAGE}")
        self.perform(["n1", _USERS[0], "deploys", "0"])
        cluster.wait(3)
        cluster.on_change.append(self._see_change)

    def announce(self, words):
        self._has_credentials &= words[0] != "ca"
        self._may_move |= "--rebalance-joined" in words or "--all" in words

    def _write_command(self, version):
        (file := self._folder / "stack.yml").write_text(json.dumps(_compose(version, self._rng)))
        return f"stack deploy -d --collection {_PATH} -c {file} team"

    def perform(self, words):
        cluster, (name, user, verb, *version) = self.cluster, words
        host, faults = cluster.hosts[name], len(cluster.faults)
        is_exact = version and cluster.is_calm() and host.store and self._has_credentials
        line = self._write_command(*version) if version else "stack rollback -d team"
        line = f"stack move --yes team {_OTHER}" if verb == "moves" else line
        outcome = run_command(cluster.loop, host, line, self._folder / user)
        cluster.note(f"exit {outcome.code}", errors=outcome.errors.strip())
        if outcome.code and is_exact and faults == len(cluster.faults):
            cluster.violate(f"a valid command failed: {user} {verb}: {outcome.errors}")
        if not outcome.code and verb != "moves":
            if not version and user != self._author:
                cluster.reach("a colleague rolls back")
            self._author = user

    def _see_change(self, old, new):
        """Users' tasks leave the managers only for a worker, and a retired manager is none."""
        cluster, view, now = self.cluster, self.cluster.committed, self.cluster.loop.time()
        for node in view.nodes:
            is_active = node.spec.availability is NodeAvailability.ACTIVE
            is_worker = NodeRole.WORKER in {node.role, node.spec.role}
            if is_worker and (is_active or node.name in self._workers):
                self._had_worker_at = now
        if not (isinstance(old, Task) and new and is_stopped(old, new)):
            return
        service, node = view.services.get(new.service_id), view.nodes.get(new.node_id)
        if not (service and service.spec.name.startswith("team_") and is_usable(node)):
            return
        if new.spec_version != service.spec_version or node.role is not NodeRole.MANAGER:
            return
        if now < self._had_worker_at + _EVICTION_SECONDS:
            cluster.reach("a team's task leaves a manager")
        elif not self._may_move and all(f.kind == "reform" for f in cluster.list_recent_faults()):
            cluster.violate(f"a task is stopped without a reason: {new.id} on {node.name}")

    def repair_services(self, manager):
        self._may_move = True
        self.cluster.require(manager, "access update --schedule-on-managers")
        self.cluster.require(manager, self._write_command("last"))
        if '"paused"' in self.cluster.require(manager, "service inspect team_db"):
            self.cluster.require(manager, "service update -d --force team_db")

    def check(self, _manager):
        running = self.cluster.list_running("team_")
        found = sorted((c.service, c.variables["VERSION"]) for c in running)
        if found != [("team_db", "0"), *[("team_web", "last")] * 3]:
            yield f"a stack does not run as its file says: {found}"

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm team")


FEATURE = Team
