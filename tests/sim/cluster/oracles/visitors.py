"""Clients that try all proxies all the time, and the promises that hold at every moment."""

import asyncio
import math

from proto.objects import NodeState
from proto.states import TaskState
from tests.sim.node.machine import TASK_LABEL

from .routing import predict_refusal

SITE, SHOP = "site.example.com", "shop.example.com"
URLS = (
    *(("a.example.com", path) for path in ("/", "/api/x", "/apis")),
    *((f"{name}.example.com", "/") for name in ("b", "own", "site", "shop", "x.w", "y.w")),
    ("x.w.example.com", "/api"),
)


class Visitors:
    """Watches the requests for `URLS`.

    Attributes:
        written: the routes that a proxy may know.
        sites: the host names that are to serve without a break.
        changed_at: when the proxies' settings were last changed, or a proxy was killed.
    """

    def __init__(self, cluster, edge):
        self._cluster, self._edge, self.is_node_drained = cluster, edge, False
        self.written, self.changed_at, self.sites = set(), -math.inf, (SITE, SHOP)
        self._serving, self._given_up, self._tasks = {}, set(), []
        edge.on_change = self._check_destinations
        cluster.repeat(0.25, self._watch)

    def _check_destinations(self, host):
        proxy = self._edge.get_processes(host).find_listener()
        for url in URLS if proxy else ():
            for found in self._edge.list_reached(host, proxy.answer(*url)):
                own = [r for r in self.written if r.service == found.service and r.matches(*url)]
                if all(predict_refusal(route.options) for route in own):
                    what = "passes a restriction" if own else "reaches another service"
                    self._cluster.violate(f"a request {what}: {url}, {host.name}, {found.service}")

    def _watch(self):
        cluster, edge = self._cluster, self._edge
        former, self._serving = self._serving, {}
        views = [host.store.view() for host in cluster.hosts.values() if host.store]
        for host, proxy in edge.list_proxies().items():
            self._check_destinations(host)
            for site in self.sites:
                self._serving[host, site] = edge.list_reached(host, proxy.answer(site))
            if self._serving[host, SITE] and not views:
                cluster.reach("a proxy serves without managers")
        views.append(cluster.committed)  # Its leader may have died since.
        for (host, site), reached in former.items():
            self._given_up |= {r.config.id for r in reached if _is_given_up(views, r.config)}
            is_changing = cluster.loop.time() < self.changed_at + 10 or site not in self.sites
            if reached and not self._serving.get((host, site)) and not is_changing:
                self._judge_outage(host, reached)

    def _judge_outage(self, host, reached):
        cluster = self._cluster
        cluster.note("the site is down", on=host.name, service=reached[0].service)
        if cluster.is_calm() and not self.is_node_drained:
            cluster.violate(f"a site goes down without a fault: on {host.name}")
        elif self.changed_at == -math.inf and any(
            found.config.id in found.host.machine.runtime.running().keys() - self._given_up
            and cluster.loop.network.is_open(host.address, found.host.address)
            for found in reached
        ):
            cluster.violate(f"a proxy drops a task that could serve: on {host.name}")

    def visit(self, seconds, site=SITE):
        """Send requests to the site for a while, some of which are slow."""

        async def request(number):
            await asyncio.sleep(number / 8)
            began, was_calm = self._cluster.loop.time(), self._cluster.is_calm()
            ended = await self._edge.send_request(site, 0.05 if number % 4 else 3.0)
            if (
                ended
                and site in self.sites
                and was_calm
                and self._cluster.is_calm()
                and began > self.changed_at + 10
            ):
                self._cluster.violate(f"a task is stopped during a request: {ended.config.name}")

        self._tasks += map(self._cluster.loop.create_task, map(request, range(8 * seconds)))


def _is_given_up(views, config):
    """Tell whether a manager has stopped a task, or has missed its node."""
    for view in views:
        if task := view.tasks.get(config.labels[TASK_LABEL]):
            node = view.nodes.get(task.node_id)
            is_missed = not node or node.absence or node.status.state is NodeState.DOWN
            if is_missed or task.desired_state > TaskState.RUNNING:
                return True
    return False
