"""Each client changes services with each kind of storage, and all get the same rules."""

import contextlib
import json
from functools import partial
from pathlib import Path
from unittest import mock

from engine.git.keys import _create_key
from manager.store.stacks.revisions import revisions_of
from proto.volumes.hostpaths import PathReport, PathState
from proto.world import get_world
from tests.sim.cluster.client import skip_waiting
from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models import deployer
from tests.sim.cluster.models.git import Repository
from tests.sim.cluster.models.registry import DOMAIN, get_registry
from tests.sim.cluster.models.web import send_request

CLIENTS = ("up", "stack", "update", "commit", "api", "docker")
_TARGET, _PATH, _TOKEN = "/var/lib/mysql", "/srv/way", "token-of-way"
_SOURCES = {"named": "rows", "files": "files", "path": _PATH, "unnamed": "", "image": None}
_NAMES = sorted(f"way_{kind}" for kind in _SOURCES)


def _describe(kind):
    """Return a service's image, and the target of its storage."""
    image = f"{DOMAIN}/way:{'volume' if kind == 'image' else 'plain'}"
    return image, "/files" if kind == "files" else _TARGET


class Way(Feature):
    """`way HOST CLIENT N` gives the stack's services edition N, in the way of one client.

    `api` reads each spec and sends it back changed, as docker-py does, and `docker` sends new ones,
    as `docker stack deploy` does. `way HOST rm` removes the stack, and `way HOST stop` halts it.
    Any client may be refused. No task may start without a write, or with another host name.
    """

    is_alone, likes = True, ("secret", "site")

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            if rng.random() < 0.25:
                yield f"way {rng.choice(managers)} {rng.choice(('rm', 'stop'))}"
            yield f"way {rng.choice(managers)} {rng.choice(CLIENTS)} {rng.randint(1, 4)}"

    @contextlib.contextmanager
    def install(self):
        self._repository = Repository(self.cluster.loop, _TOKEN)
        self._registry = get_registry(self.cluster)
        with (
            mock.patch("manager.controllers.git.deployer.bind_socket", deployer.bind_socket),
            mock.patch("worker.inventory.hostpaths.probe_paths", self._probe_paths),
        ):
            yield

    def list_models(self, _host):
        return {_create_key: lambda: ("private", "ssh-ed25519 public")}

    def list_programs(self, _host):
        return self._repository.programs | {"node.git.main": deployer.run_deployer}

    def _find_folder(self, host):
        """Each host has its own folder at the path."""
        (folder := self.cluster.root / f"way-{host.name}").mkdir(exist_ok=True)
        return folder

    def _probe_paths(self, paths, **_options):
        has_data = any(self._find_folder(get_world().host).iterdir())
        return dict.fromkeys(paths, PathReport(PathState.DATA if has_data else PathState.EMPTY))

    def set_up(self):
        self._registry.add_image("plain", "/web way")
        self._registry.add_image("volume", "/web way", Volumes={_TARGET: {}})
        self.cluster.require("n1", "service-account create way-robot")
        self.cluster.require(
            "n1", "grant create --subject way-robot --role full-control --collection /"
        )
        self.cluster.require("n1", "access update --schedule-on-managers")
        self._file = self.cluster.root / "way" / "compose.yaml"
        self._file.parent.mkdir()
        self._hostnames = {}
        for host in self.cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))
        self.perform(("n1", ("stack", "up", "docker")[self.cluster.seed % 3], "0"))

    def _see_start(self, host, config):
        service, slot, _ = (*config.name.split("."), "", "")[:3]
        if service not in _NAMES:
            return
        (mount,) = (m for m in config.mounts if m.target in {_TARGET, "/files"})
        folder = self._find_folder(host) if mount.source == _PATH else Path(mount.source)
        self.cluster.data.append(host, config, folder, service)
        if (
            self._hostnames.setdefault((service, slot), config.hostname or config.id)
            != config.hostname
        ):
            self.cluster.violate(f"a task with data has another host name: {config.name}")

    def perform(self, words):
        host, verb, *rest = words
        getattr(self, f"_do_{verb}")(host, *map(int, rest))

    def _run(self, host, line, text=""):
        outcome = self.cluster.run(host, line, text)
        self.cluster.note(f"{host}$ {line}", code=outcome.code, said=outcome.errors.strip()[-400:])
        assert outcome.code != 125, outcome.errors
        return outcome

    def _write_file(self, edition):
        services = {}
        for kind, source in _SOURCES.items():
            image, target = _describe(kind)
            services[kind] = {
                "image": image,
                "environment": {"EDITION": str(edition)},
                "volumes": [] if source is None else [f"{source}:{target}".lstrip(":")],
                "deploy": {"replicas": 1 + edition % 2 * (kind == "files")},
            }
        self._file.write_text(
            json.dumps({"services": services, "volumes": {"rows": {}, "files": {}}})
        )
        return self._file

    def _do_up(self, host, edition):
        with skip_waiting():
            return self._run(host, f"up -d --yes -c {self._write_file(edition)} way")

    def _do_stack(self, host, edition):
        return self._run(host, f"stack deploy -d -c {self._write_file(edition)} way")

    def _do_commit(self, host, edition):
        self._repository.commit({"compose.yaml": self._write_file(edition).read_text()})
        source = "--git https://192.0.2.71/way.git --token-stdin --branch main --collection /"
        is_project = any(row.project for row in revisions_of(self.cluster.committed, "way")[:1])
        source += " --compose" * is_project
        self._run(host, f"stack follow -d way --interval 4s {source} --account way-robot", _TOKEN)
        self.cluster.wait(10)
        if is_project:  # It came from a folder.
            self._run(host, "stack redeploy -d --force way")
            self.cluster.wait(10)
        self._run(host, "stack unfollow way")

    def _do_update(self, host, edition):
        for name in _NAMES:
            self._run(host, f"service update -d --env-add EDITION={edition} {name}")

    def _send(self, host, method, path, body=None):
        data, headers = body and json.dumps(body), {"Content-Type": "application/json"}
        response = send_request(self.cluster, method, f"http://{host}/v1.47{path}", data, headers)
        self.cluster.note(f"{host}: {method} {path}", status=response.status)
        return json.loads(response.body) if response.status in {200, 201} else None

    def _do_api(self, host, edition):
        for name in _NAMES:
            if row := self._send(host, "GET", f"/services/{name}"):
                row["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = [f"EDITION={edition}"]
                self._put(host, row, row["Spec"])

    def _put(self, host, row, spec):
        path = f"{row['ID']}/update?version={row['Version']['Index']}" if row else "create"
        return self._send(host, "POST", f"/services/{path}", spec)

    def _do_docker(self, host, edition):
        for kind, source in _SOURCES.items():
            (image, target), labels = _describe(kind), {"com.docker.stack.namespace": "way"}
            mount = {"Type": "bind" if source == _PATH else "volume", "Target": target}
            if source == _PATH:
                mount["Source"] = source
            elif source:
                mount |= {"Source": f"way_{source}", "VolumeOptions": {"Labels": labels}}
            container = {"Image": image, "Env": [f"EDITION={edition}"], "Labels": labels}
            container |= {} if source is None else {"Mounts": [mount]}
            spec = {
                "Name": f"way_{kind}",
                "Labels": {**labels, "com.docker.stack.image": image},
                "TaskTemplate": {"ContainerSpec": container},
                "Mode": {"Replicated": {"Replicas": 1 + edition % 2 * (kind == "files")}},
            }
            self._put(host, self._send(host, "GET", f"/services/way_{kind}"), spec)

    def _do_rm(self, host):
        self._run(host, "stack rm --detach=false way")

    def _do_stop(self, host):
        self._run(host, f"service stop -d {' '.join(_NAMES)}")
        self.cluster.wait(5)

    def repair_services(self, manager):
        self._run(manager, "stack unfollow way")
        self.cluster.settle(self._deploy_last)

    def _deploy_last(self, _cluster, manager):
        if self._do_stack(manager, 6).code:
            yield "the stack cannot be deployed"

    def check(self, manager):
        found = sorted(
            (c.service, c.variables["EDITION"]) for c in self.cluster.list_running("way_")
        )
        for name in _NAMES:
            if '"paused"' in self._run(manager, f"service inspect {name}").output:
                self._run(manager, f"service update -d --force {name}")
        if found != [(name, "6") for name in _NAMES]:
            yield f"the services do not run as deployed: {found}"

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm way")


FEATURE = Way
