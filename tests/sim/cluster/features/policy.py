"""A stop-first service goes through all restart policies, update settings and sizes."""

from tests.sim.cluster.feature import Feature

_UPDATE = "service update -d --no-resolve-image"
_IMAGES = ("web:1", "web:2", "job:1", "crash:1")
_OPTIONS = {
    "restart-condition": ("any", "on-failure", "none"),
    "restart-max-attempts": (0, 1),
    "restart-window": ("0s", "10s"),
    "restart-delay": ("0s", "2s"),
    "update-steps": ("1", "1,2s,2", "''"),
    "update-parallelism": (0, 1, 2),
    "update-failure-action": ("pause", "continue", "rollback"),
    "update-max-failure-ratio": (0, 0.5),
    "drain-delay": ("0s", "3s"),
    "replicas": (1, 2, 3),
}


def _draw_options(rng, share):
    return " ".join(f"--{k} {rng.choice(v)}" for k, v in _OPTIONS.items() if rng.random() < share)


class Policy(Feature):
    """A slot never has two processes, and a good version gets the service out of every state."""

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        create = "service create -d --no-resolve-image --name policy"
        while True:
            options = _draw_options(rng, 0.7)
            yield f"{rng.choice(managers)}$ {create} {options} {rng.choice(_IMAGES)}"
            for _ in range(rng.randint(0, 5)):
                update = f"{_UPDATE} {_draw_options(rng, 0.2)} --image {rng.choice(_IMAGES)}"
                commands = (
                    *(update, update, f"{_UPDATE} --replicas {rng.randint(0, 3)}"),
                    f"service {rng.choice(('stop', 'start', 'restart', 'rollback'))} -d",
                    f"service update -d --{rng.choice(('pause', 'resume', 'cancel'))}",
                    f"service rollback -d --to {rng.randint(1, 3)}",
                )
                chosen = rng.choices(commands, k=rng.choice((1, 1, 2)))
                if rng.random() < 0.2:
                    chosen = [f"{_UPDATE} --replicas {count}" for count in rng.sample(range(4), 3)]
                yield "\n".join(f"{rng.choice(managers)}$ {line} policy" for line in chosen)
            yield f"{rng.choice(managers)}$ service rm policy"

    def set_up(self):
        self._may_move = False
        for host in self.cluster.hosts.values():
            host.on_start.append(self._see_start)

    def announce(self, words):
        self._may_move |= bool({"--rebalance-joined", "--all", "--start-first"} & set(words))

    def _see_start(self, config):
        cluster, label = self.cluster, "com.docker.swarm.service.id"
        if config.name.startswith("policy.") and not self._may_move and cluster.is_calm():
            slot = cluster.list_running(config.name.rpartition(".")[0])
            if sum(c.config.labels[label] == config.labels[label] for c in slot) > 1:
                cluster.violate(f"a slot has two processes: {config.name}")

    def repair_services(self, manager):
        self._exists = "policy" in self.cluster.require(manager, "service ls").split()
        if self._exists:
            self.cluster.require(manager, f"{_UPDATE} --replicas 2 --image web:3 policy")

    def check(self, _manager):
        found = [container.config.argv for container in self.cluster.list_running("policy.")]
        if found != [("/web", "3")] * 2 * self._exists:
            yield f"a service does not run as specified: policy has {found}"


FEATURE = Policy
