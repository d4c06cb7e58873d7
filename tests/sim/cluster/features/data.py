"""Local volumes are shared, left behind and taken up again, while their services change."""

from functools import partial
from pathlib import Path

from tests.sim.cluster.feature import Feature

_NAMES = ("data1", "data2", "data3")
_VOLUMES = ("left", "right")


def _draw_mount(rng):
    return "source={0},target=/{0}".format(rng.choice(_VOLUMES))


class Data(Feature):
    """Services that mount one volume see the same files, wherever the first has started."""

    rare_states = (
        "a volume passes to another service",
        "the volumes of a service are on two nodes",
    )

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        created = set()
        while True:
            name, image = rng.choice(_NAMES), rng.choice(("web:2", "crash:1"))
            if name not in created:
                mounts = " --mount ".join(sorted({_draw_mount(rng), _draw_mount(rng)}))
                commands = [f"create -d --no-resolve-image --mount {mounts} --name {name} web:1"]
            else:
                verbs = rng.choice(
                    (
                        *(["rm"], ["stop -d", "start -d"], ["rebalance -d"], ["rollback -d"]),
                        ["update -d --replicas 0", "update -d --replicas 1"],
                        [f"update -d --no-resolve-image --image {image}"],
                        ["update -d --force --update-order start-first"],
                        [f"update -d --mount-add {_draw_mount(rng)}"],
                        [f"update -d --mount-rm /{rng.choice(_VOLUMES)}"],
                    )
                )
                commands = [f"{verb} {name}" for verb in verbs]
            created = created - {name} if commands == [f"rm {name}"] else created | {name}
            yield from (f"{rng.choice(managers)}$ service {command}" for command in commands)

    def set_up(self):
        self._owners = {}
        for host in self.cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))

    def record(self, _words, outcome):
        if "on one node" in outcome.errors:
            self.cluster.reach("the volumes of a service are on two nodes")

    def _see_start(self, host, config):
        service = config.name.partition(".")[0]
        for mount in config.mounts if service in _NAMES else ():
            if mount.target[1:] in _VOLUMES:
                self.cluster.data.append(host, config, Path(mount.source))
                if self._owners.setdefault(mount.target, service) != service:
                    self.cluster.reach("a volume passes to another service")

    def repair_services(self, manager):
        names = self.cluster.require(manager, "service ls --format {{.Name}}").split()
        self._names = sorted(set(names) & set(_NAMES))
        for name in self._names:
            options = "-d --no-resolve-image --force --replicas 1 --image web:3 --accept leave-data"
            template = self.cluster.inspect_service(manager, name)["Spec"]["TaskTemplate"]
            for mount in template["ContainerSpec"].get("Mounts", [])[1:]:
                options += f" --mount-rm {mount['Target']}"
            self.cluster.require(manager, f"service update {options} {name}")

    def check(self, manager):
        running = self.cluster.list_running("data")
        found = sorted((container.service, container.config.argv) for container in running)
        if found != [(name, ("/web", "3")) for name in self._names]:
            yield f"a service does not run as specified: {found} for {self._names}"
        rows = self.cluster.list(manager, "volume ls --all-nodes")
        shown = {
            (r["Node"], r["Name"]) for r in rows if r["Name"] in _VOLUMES and "in use" in r.values()
        }
        used = {(c.host.name, m.target[1:]) for c in running for m in c.config.mounts}
        if shown != {(host, name) for host, name in used if name in _VOLUMES}:
            yield f"volume ls is wrong: {rows}"


FEATURE = Data
