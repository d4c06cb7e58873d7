"""Nodes advertise public addresses that their provider forwards, and connect from private ones."""

from tests.sim.cluster.feature import Feature


class Nat(Feature):
    """All nodes but the first have such an address."""

    is_special = True

    @staticmethod
    def draw_lines(rng, managers, hosts):
        while True:
            user, host = rng.choice(managers), rng.choice(hosts)
            yield rng.choice((f"{user}$ volume ls --node {host}", f"{user}$ ca --rotate -d"))

    def prepare_join(self, host):
        public = f"198.51.100.{200 + len(self.cluster.hosts)}"
        self.cluster.loop.network.forwarded[public] = host.address
        return f"--advertise-addr {public} --data-path-addr {host.address}"

    def check(self, manager):
        for node in self.cluster.inspect(manager, "node"):
            host = self.cluster.hosts[node["Description"]["Hostname"]]
            if not host.store and node["Status"]["Addr"] != host.address:
                yield f"a worker does not have its connection's address: {node['Status']}"


FEATURE = Nat
