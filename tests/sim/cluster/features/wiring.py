"""Networks, addresses and ports come and go. The common checks judge its services."""

from tests.sim.cluster.feature import Feature

_NETWORKS = {
    "plain": "--attachable",
    "sealed": "--internal --opt encrypted",
    "six": "--ipv6",
    "fixed": "--subnet 10.50.0.0/24 --ip-range 10.50.0.128/25 --aux-address box=10.50.0.129",
    "clash": "--subnet 10.50.0.0/16 --gateway 10.50.9.9",
}
_PORTS = ("7001:80", "7001:81/udp", "82", "7000-7003:90-93", "2377:80")


class Wiring(Feature):
    """The cluster's subnets are so small that networks have to grow."""

    init_options = "--default-addr-pool 10.0.0.0/16 --default-addr-pool-mask-length 29"
    rare_states = ("a network grows",)

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        create = "service create -d --no-resolve-image --replicas 2 --name"
        while True:
            name, (network, options) = (
                rng.choice(("east", "west")),
                rng.choice(list(_NETWORKS.items())),
            )
            changes = (
                *(f"--network-add name={network},alias=www", f"--network-rm {network}"),
                *(f"--publish-add {rng.choice(_PORTS)}", f"--publish-rm {rng.choice((80, 82))}"),
                f"--endpoint-mode {rng.choice(('vip', 'dnsrr'))}",
                *("--endpoint-affinity source", f"--replicas {rng.randint(0, 5)}"),
            )
            commands = (
                *[f"service update -d {rng.choice(changes)} {name}"] * 6,
                f"{create} {name} --network {network} --publish {rng.choice(_PORTS)} web:1",
                f"{create} west --network name=fixed,ip=10.50.0.10 web:1",
                *(f"service rollback -d {name}", f"service rm {name}"),
                *(f"network create {options} {network}", f"network rm {network}"),
                f"network {rng.choice(('doctor', 'inspect --verbose'))} {network}",
            )
            yield f"{rng.choice(managers)}$ {rng.choice(commands)}"

    def set_up(self):
        for name, options in list(_NETWORKS.items())[:-1]:
            self.cluster.require("n1", f"network create {options} {name}")
        options = "-d --no-resolve-image --name east --replicas 3 --network plain --publish 7001:80"
        self.cluster.require("n1", f"service create {options} web:1")

    def check(self, _manager):
        for container in self.cluster.list_running():
            known = container.host.machine.network.networks.networks
            for place in container.places:
                if place.network_id not in known:
                    yield f"a node lacks the network of its task: {container.config.name}"
                elif sum("." in subnet.cidr for subnet in known[place.network_id].subnets) > 1:
                    self.cluster.reach("a network grows")


FEATURE = Wiring
