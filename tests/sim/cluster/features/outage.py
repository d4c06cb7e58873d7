"""A site fails in one of the ways that the manual lists, and the cluster reacts as it says."""

from tests.sim.cluster.feature import Feature

_HOST = "outage.test"
_ROUTE = f"{_HOST}:80,issuer=cluster"
_CREATE = "service create -d --no-resolve-image --name"
_UPDATE = "service update -d --no-resolve-image"
_WAYS = {
    "errors": (
        "route-errors",
        60,
        "--label-add swarm.update.max-error-rise=100% --env-add BROKEN=1",
    ),
    "bad-version": ("update-paused", 25, "--env-add BROKEN=1"),
    "closed-port": ("route-down", 42, f"--route-add {_ROUTE.replace('80', '81')}"),
    "green": ("route-down", 42, f"--route-add {_ROUTE.replace('80', '81')}"),
    "no-login": ("route-rejected", 42, f"--route-add {_ROUTE},forward-auth=outage-other:80"),
    "new-port": ("", 15, f"--env-add PORT=81 --route-add {_ROUTE.replace('80', '81')}"),
}
"""The one alert, the seconds within which it comes, and the update that causes it."""
_OTHER_ROUTES = {"green": f"{_ROUTE},weight=0", "no-login": f"login.{_ROUTE}"}


class SiteOutage(Feature):
    """`outage HOST WAY` creates the site, breaks it while clients use it, and removes it."""

    needs = ("route",)
    rare_states = ("a site's failure is an alert", "a site serves throughout an update")

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        for way in rng.sample(list(_WAYS), 2):
            yield f"outage {rng.choice(managers)} {way}"
        while True:
            yield f"route {rng.choice(managers)} route stats"

    def set_up(self):
        self._edge, self._are_all_active = self.cluster.features["route"].edge, True

    def announce(self, words):
        self._are_all_active &= "--availability" not in words

    def _visit(self, seconds):
        """Send requests; tell whether each proxy had a task for them all the time."""
        edge, is_served = self._edge, True
        for _ in range(seconds * 8):
            self.cluster.loop.run_until_complete(edge.send_request(_HOST, 0))
            self.cluster.wait(1 / 8)
            proxies = edge.list_proxies().items()
            is_served &= all(edge.list_reached(host, p.answer(_HOST)) for host, p in proxies)
        return is_served

    def perform(self, words):
        cluster, (host, way) = self.cluster, words
        (_, seconds, options), name, faults = _WAYS[way], f"outage-{way}", len(cluster.faults)
        is_exact = cluster.is_calm() and self._are_all_active and self._edge.list_proxies()
        codes = [cluster.run(host, f"{_CREATE} {name} --route {_ROUTE} web:1").code]
        if route := _OTHER_ROUTES.get(way):
            codes.append(cluster.run(host, f"{_CREATE} outage-other --route {route} web:1").code)
        self._visit(10)
        codes.append(cluster.run(host, f"{_UPDATE} {options} {name}").code)
        if way == "no-login":
            cluster.run(host, "service rm outage-other")
        is_served = self._visit(seconds)
        listed = cluster.run(host, "alert ls --format '{{.Object}} {{.Rule}}'").output.splitlines()
        if is_exact and not any(codes) and faults == len(cluster.faults):
            rules = [line.split()[1] for line in listed if line.startswith(f"service/{name} ")]
            self._judge(way, rules, is_served=is_served)
        cluster.run(host, f"service rm {name} outage-other")

    def _judge(self, way, rules, *, is_served):
        cluster = self.cluster
        if rules != _WAYS[way][0].split():
            cluster.violate(f"a site's failure does not give its one alert: {way}: {rules}")
        if is_served != (way in {"errors", "bad-version", "new-port"}):
            cluster.violate(f"a site is {'open' if is_served else 'down'} after an update: {way}")
        if way == "bad-version" and any(
            "BROKEN" in c.variables for c in cluster.list_running("outage")
        ):
            cluster.violate("a canary that fails its requests is not stopped")
        cluster.reach(self.rare_states[is_served])

    def repair_services(self, manager):
        names = self.cluster.require(manager, "service ls --format {{.Name}}").split()
        if own := [name for name in names if name.startswith("outage")]:
            self.cluster.require(manager, f"service rm {' '.join(own)}")


FEATURE = SiteOutage
