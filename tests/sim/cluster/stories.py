"""Draws a mixed story: the cluster's shape, the features in use, and the rates of faults."""

import json
import random
from functools import partial

from .faults import COMMON_FAULTS, OF_ALL_HOSTS
from .feature import NAMES, add_needs, load_feature

_SHAPES = ((1, 0), (1, 1), (1, 2), (2, 1), (3, 0), (3, 1), (3, 2))
_SERVICES = ("blog", "chat", "wiki")  # A shorter name could be the beginning of an ID.
_IMAGES = ("web:1", "web:2", "web:3", "web:1", "web:2", "crash:1")
_WRONG = (
    "service update -d --replicas 2 missing",
    "node update --availability drain missing",
    "network rm missing",
    "service create -d --no-resolve-image --name wrong --network missing web:1",
)


class Author:
    """Mixes the commands of some features with common ones."""

    def __init__(self, seed, features, shapes=_SHAPES, *, changes_roles=True):
        rng = self._rng = random.Random(f"{seed}/story")
        self._shape = rng.choice(shapes)
        self._hosts = [f"n{i + 1}" for i in range(sum(self._shape))]
        self._managers = self._hosts[: self._shape[0]]
        self._created, self._victim = [], rng.choice(self._hosts)
        rare = (self._deploy, self._run_job, self._change_node, self._change_role, self._administer)
        weights = {draw: rng.choice((0, 0, 1, 2)) for draw in rare}
        weights[self._change_role] *= changes_roles
        weights[self._change_service] = rng.choice((0, 2, 6))
        self._commands = {partial(self._address, draw): weight for draw, weight in weights.items()}
        if features is None:
            names = [name for name in NAMES if not load_feature(name).is_special]
            features = rng.sample(names, rng.randint(1, 2))
            features = [name for name in features if load_feature(name).is_alone][:1] or features
            features += [n for f in features for n in load_feature(f).likes if rng.random() < 0.5]
        self._features = add_needs(sorted(features))
        for name in self._features:
            lines = load_feature(name).draw_lines(rng, self._managers, self._hosts)
            self._commands[lines.__next__] = 6
        kinds = rng.sample(list(COMMON_FAULTS), rng.randint(1, 6))
        self._faults = {name: rng.random() for name in kinds}

    def write_opening(self):
        """Return the lines that form the cluster."""
        return [
            " ".join(["cluster", *map(str, self._shape), *self._features]),
            "n1$ network create -d overlay net",
        ]

    def draw_step(self):
        """Return the lines of what the user does next. A feature may add faults of its own."""
        return self._choose(self._commands)().splitlines()

    def write(self):
        """Return a story with faults that overlap."""
        rng, lines = self._rng, self.write_opening()
        fault_rate = rng.choice((0, 0.1, 0.2, 0.4, 0.7))
        for _ in range(rng.randint(8, 24)):
            if rng.random() < fault_rate:
                lines += self._draw_fault().splitlines()
            lines += self.draw_step()
            if seconds := rng.choice((0, 0, 0.1, 1, 4, 15)):
                lines.append(f"wait {seconds}")
        return lines

    def _address(self, draw):
        return f"{self._rng.choice(self._managers)}$ {draw()}"

    def _choose(self, weights):
        return self._rng.choices(list(weights), list(weights.values()))[0]

    def _draw_fault(self):
        rng, name = self._rng, self._choose(self._faults)
        if name in {"kill", "unplug"} and rng.random() < 0.4:
            return f"at write {rng.randint(1, 8)} {name} for {rng.choice((0.3, 5))}"
        count = {"cut": 2, "isolate": rng.randint(1, 2)}.get(name, int(name not in OF_ALL_HOSTS))
        hosts = rng.sample([*self._hosts, "leader"], count)
        if count == 1 and rng.random() < 0.5:  # Faults of one host overlap more often.
            hosts = [self._victim]
        words = " ".join([name, *hosts])
        delay = round(rng.choice((0.01, 0.1, 2)) * rng.random(), 4)
        seconds = rng.choice((0.3, 0.3, 2, 2, 5, 5, 12, 45))
        line = f"after {delay} {words} for {seconds}"
        if count == 1 and rng.random() < 0.3:  # An operator restarts a daemon that is in trouble.
            line += f"\nafter {delay + seconds * rng.random() ** 3:.4f} restart {hosts[0]} for 0.3"
        return line

    def _create_service(self, name):
        rng = self._rng
        volume = f"source={name}-{{{{.Task.Slot}}}},target=/data"
        options = [
            "--network net",
            f"--publish {8000 + _SERVICES.index(name)}:80",
            "--update-order start-first",
            "--update-failure-action rollback",
            "--health-cmd true --health-interval 2s",
        ]
        if rng.random() < 0.2:
            mode = "--mode global"
        else:
            mode = f"--replicas {rng.randint(1, 3)}"
            options.append(f"--mount {volume},volume-label=swarm.volume.writers=one")
        chosen = " ".join([mode, *(option for option in options if rng.random() < 0.5)])
        return f"service create -d --no-resolve-image --name {name} {chosen} {rng.choice(_IMAGES)}"

    def _change_service(self):
        rng = self._rng
        if (name := rng.choice(_SERVICES)) not in self._created:
            self._created.append(name)
            return self._create_service(name)
        command = self._choose(
            {
                f"update -d --no-resolve-image --image {rng.choice(_IMAGES)}": 4,
                f"update -d --replicas {rng.randint(0, 4)}": 3,
                "update -d --force": 1,
                f"update -d --env-add N={rng.randint(1, 9)} --limit-memory {rng.randint(1, 3)}g": 1,
                "rollback -d": 1,
                "rebalance -d": 1,
                "rm": 1,
            }
        )
        if command == "rm":
            self._created.remove(name)
        elif rng.random() < 0.25:  # The user takes it back at once.
            return f"service {command} {name}\n{self._managers[0]}$ service rollback -d {name}"
        return f"service {command} {name}"

    def _deploy(self):
        rng = self._rng
        if rng.random() < 0.3:
            return rng.choice(("stack rm shop", "stack rollback -d shop"))
        services = {
            "db": {"image": rng.choice(_IMAGES), "volumes": ["db:/data"]},
            "web": {"image": rng.choice(_IMAGES), "deploy": {"replicas": rng.randint(1, 3)}},
        }
        services.pop(rng.choice(("db", "web", "", "", "")), None)
        volumes = {"db": {"labels": {"swarm.volume.writers": "one"}}}
        file = json.dumps({"services": services, "volumes": volumes})
        return f"stack deploy -d --prune --resolve-image never shop <<< {file}"

    def _run_job(self):
        options = f"--name job{self._rng.randint(1, 3)} --replicas {self._rng.randint(1, 3)}"
        return f"service create -d --no-resolve-image --mode replicated-job {options} job:1"

    def _change_node(self):
        availability = self._rng.choice(("active", "active", "drain", "pause"))
        return f"node update --availability {availability} {self._rng.choice(self._hosts)}"

    def _change_role(self):
        if (name := self._rng.choice(self._hosts)) not in self._managers:
            self._managers.append(name)
            return f"node update --role manager {name}"
        if len(self._managers) > 1:
            self._managers.remove(name)
        return f"node update --role worker {name}"

    def _administer(self):
        commands = ("ca --rotate -d", "join-token --rotate worker", "volume ls --all-nodes")
        return self._rng.choice(
            (*commands, "service logs blog", "service history blog", self._rng.choice(_WRONG))
        )


def draw_story(seed, features=None):
    """Return the lines of a story."""
    return Author(seed, features).write()
