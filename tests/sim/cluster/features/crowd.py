"""Each deployment changes many services with volumes, so that one fault meets many states."""

import json
from functools import partial
from pathlib import Path

from tests.sim.cluster.feature import Feature

_DEPLOY = "stack deploy -d --prune --resolve-image never"
_OWNERS, _SHARERS, _SHARED = "abc", "xyz", "pqrs"
_FIELDS = {
    "image": ("web:1", "web:2", "crash:1", "sick:1"),
    "replicas": (0, 1, 2, 3),
    "is_checked": (False, True),
    "order": ("stop-first", "start-first"),
    "failure_action": ("pause", "rollback", "continue"),
    "shared": (*_SHARED, "pq", "qr", "rs", "sp"),
}
_CHANGE_SHARE = 0.3


def _describe_service(name, fields):
    """Owners have a volume for each replica; sharers have one replica."""
    is_owner = name[0] in _OWNERS
    service = {
        "image": fields["image"],
        "volumes": [f"{name}:/data"] if is_owner else [f"v{v}:/s/{v}" for v in fields["shared"]],
        "deploy": {
            "replicas": fields["replicas"] if is_owner else min(fields["replicas"], 1),
            "update_config": {key: fields[key] for key in ("order", "failure_action")},
        },
    }
    if fields["is_checked"]:
        service["healthcheck"] = {"test": "true", "interval": "5s", "start_interval": "1s"}
    return service


def _compose(services):
    volumes = {
        name: {"name": f"{name}-{{{{.Task.Slot}}}}", "labels": {"swarm.volume.writers": "one"}}
        for name in services
        if name[0] in _OWNERS
    }
    described = {name: _describe_service(name, fields) for name, fields in services.items()}
    return json.dumps({"services": described, "volumes": volumes | {f"v{v}": {} for v in _SHARED}})


class Crowd(Feature):
    """Services leave the stack and return to their data, and new ones take the place of owners."""

    is_special = True

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        generations, known = dict.fromkeys(_OWNERS + _SHARERS, 1), {}
        while True:
            generations[rng.choice(_OWNERS)] += 1
            letters = sorted(rng.sample(list(generations), rng.randint(3, len(generations))))
            names = [f"{letter}{generations[letter]}" for letter in letters]
            for fields in (known.setdefault(name, {}) for name in names):
                for key, values in _FIELDS.items():
                    if key not in fields or rng.random() < _CHANGE_SHARE:
                        fields[key] = rng.choice(values)
            file = _compose({name: known[name] for name in names})
            user = f"{rng.choice(managers)}$"
            yield (line := f"{user} {_DEPLOY} crowd <<< {file}")
            if rng.random() < _CHANGE_SHARE:  # The user starts over, or takes it back.
                again = f"{user} stack rm crowd\n{line}"
                yield rng.choice((again, again, f"{user} stack rollback -d crowd"))

    def set_up(self):
        self._started = {f"{_OWNERS[0]}1": 1}
        for host in self.cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))

    def _see_start(self, host, config):
        if not config.name.startswith("crowd_"):
            return
        name, slot, _ = config.name.removeprefix("crowd_").split(".")
        self._started[name] = max(self._started.get(name, 0), int(slot))
        # Version 0.2 does not keep the services of one volume together.
        for mount in () if "upgrade" in self.cluster.features else config.mounts:
            if mount.target.startswith("/s/"):
                self.cluster.data.append(host, config, Path(mount.source))

    def repair_services(self, manager):
        """Bring back every replica that has ever started, so that each looks at its data."""
        good = {key: values[0] for key, values in _FIELDS.items()} | {"image": "web:3"}
        services = {name: good | {"replicas": count} for name, count in self._started.items()}
        (file := self.cluster.root / "crowd.yml").write_text(_compose(services))
        self.cluster.require(manager, f"{_DEPLOY} --accept leave-data -c {file} crowd")

    def check(self, _manager):
        for name, count in self._started.items():
            found = [c.config.argv for c in self.cluster.list_running(f"crowd_{name}.")]
            if found != [("/web", "3")] * count:
                yield f"a service does not run as specified: crowd_{name} has {found}"

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm crowd")


FEATURE = Crowd
