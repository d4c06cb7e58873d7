"""What the nodes' HTTPS proxies and the nodes of routed tasks are sent. Pure.

As with networks, routes, certificates and servers are kept once for all nodes, with the version at
which each changed. A change of a task costs the same with any number of routes; only a change of
the routes themselves computes their table again.

A routed port of a task is a *target* on the task's node for as long as its container may exist.
It is a *server* of the proxies while it is serving (`mesh.is_serving`) and has a stored number.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from manager.allocator.targets import target_key
from manager.certificates import hosts as certificates
from manager.dispatcher.networking.mesh import is_serving
from manager.dispatcher.networking.versioned_map import VersionedMap
from manager.proxy import reach
from manager.proxy.table import (
    RouteTable,
    add_retiring_routes,
    affects_table,
    container_port,
    proxy_settings,
    route_table,
)
from manager.store.tables import View
from manager.store.tasks.slots import is_wanted
from manager.store.volumes.slots import has_run
from manager.store.watch import Change
from proto.ids import NodeID, ServiceID, TaskID, container_id_of
from proto.networking.networks import proxy_address
from proto.objects import (
    DATA_PATH_PORT,
    Node,
    ProxySettings,
    ProxyTargets,
    RetiringService,
    Service,
    StackSource,
    StopReason,
    Task,
    WebSettings,
    spec_version_id,
)
from proto.routing.proxy import (
    HostCertificate,
    ProxyAccess,
    ProxyConfig,
    ProxyRoute,
    ProxyUpdate,
    RoutedServer,
    Server,
    Target,
)
from proto.routing.routes import route_labels
from proto.states import TaskState


class _RoutedTask(msgspec.Struct, frozen=True):
    """A task with routed ports; `targets` are by the port that the service's routes name."""

    node_id: NodeID
    targets: Mapping[int, Target]
    own_servers: tuple[RoutedServer, ...] = ()


class ProxyDirectory:
    """The state of the proxies, for as long as they have the same settings.

    Attributes:
        proxies: the nodes that run a proxy.
        servers_version: the version at which a server changed last.
        awaited: the stopping tasks in whose place nothing serves, and whose successors wait.
    """

    def __init__(self, view: View, version: int) -> None:
        """Read a state in which the proxy is enabled; `version` is that of the first entries."""
        settings = proxy_settings(view)
        assert settings is not None
        self.settings: ProxySettings = settings
        self.proxies = {node.id for node in view.nodes if reach.is_proxy_node(settings, node)}
        self.servers_version = version
        self._view, self._version = view, version
        self._table = RouteTable()
        self._config, self._config_version = ProxyConfig(), version
        self._routes: VersionedMap[str, ProxyRoute] = VersionedMap()
        self._certificates: VersionedMap[str, HostCertificate] = VersionedMap()
        self._servers: VersionedMap[tuple[ServiceID, int, TaskID], RoutedServer] = VersionedMap()
        # The routed ports of each service, each with the name of one of its routes.
        self._ports: dict[ServiceID, dict[int, str]] = {}
        # The services that share a route with each, itself included; their numbers of servers.
        self._peers: dict[ServiceID, set[ServiceID]] = {}
        self._server_counts = Counter[ServiceID]()
        self.awaited = frozenset[TaskID]()
        self._tasks: dict[TaskID, _RoutedTask] = {}
        self._on_node: dict[NodeID, set[TaskID]] = {}
        self._encrypted: set[TaskID] = set()
        self._access: dict[NodeID, ProxyAccess] = {}
        # The nodes whose row of `ProxyTargets` has to be written.
        self._unnumbered = {
            NodeID(row.id) for row in view.table(ProxyTargets) if row.id not in view.nodes
        }
        self._concerned: set[NodeID] = set()
        self._are_proxies_concerned = False
        self._read_routes()
        self._read_certificates()
        self._note_awaited(self.stopping())

    def apply(self, view: View, changes: Iterable[Change], version: int) -> set[NodeID]:
        """Record changes of the store; return the nodes to which something of them matters."""
        self._view, self._version = view, version
        self._concerned, self._are_proxies_concerned = set(), False
        had_encrypted = bool(self._encrypted)
        are_routes_stale = are_certificates_stale = False
        tasks: dict[TaskID, Task] = {}
        for change in changes:
            row = change.old if change.new is None else change.new
            if not isinstance(row, Task):
                are_routes_stale = are_routes_stale or affects_table(change)
                are_routes_stale |= isinstance(row, RetiringService)
                are_certificates_stale |= isinstance(row, (*certificates.KINDS, WebSettings))
                if isinstance(row, StackSource):
                    are_certificates_stale |= change.old is None or change.new is None
            tasks |= {task.id: task for task in self._record(change)}
        if are_routes_stale:
            self._read_routes()
        if are_routes_stale or are_certificates_stale:
            self._read_certificates()
        for task in tasks.values():
            self._put_task(task)
        self._note_awaited(tasks.values())
        if had_encrypted != bool(self._encrypted):
            self._access.clear()
            self._are_proxies_concerned = True
        return self._concerned | (self.proxies if self._are_proxies_concerned else set())

    def is_routed(self, service_id: ServiceID) -> bool:
        """Tell whether a service is behind a route."""
        return service_id in self._ports

    def stopping(self) -> list[Task]:
        """Return the routed tasks that are to stop and still run."""
        tasks = filter(None, map(self._view.tasks.get, sorted(self._tasks)))
        return [t for t in tasks if t.status.state is TaskState.RUNNING < t.desired_state]

    def take_unnumbered(self) -> list[tuple[NodeID, tuple[str, ...]]]:
        """Return the nodes with targets that lack a number, each with the keys of all of them."""
        nodes, self._unnumbered = sorted(self._unnumbered), set()
        return [(node_id, tuple(sorted(self._keys_on(node_id)))) for node_id in nodes]

    def number_again(self, node_id: NodeID) -> None:
        """Record that the numbers of a node could not be stored."""
        self._unnumbered.add(node_id)

    def access_of(self, node_id: NodeID) -> ProxyAccess:
        """Return a node's targets; the object stays the same while they do."""
        if node_id not in self._access:
            tasks = [self._tasks[task_id] for task_id in sorted(self._on_node.get(node_id, ()))]
            targets = tuple(dict.fromkeys(t for task in tasks for t in task.targets.values()))
            is_proxy = node_id in self.proxies
            self._access[node_id] = ProxyAccess(
                targets=targets,
                needs_encryption=(is_proxy and bool(self._encrypted))
                or any(target.is_encrypted for target in targets),
                listening=(self.settings.http_port, self.settings.https_port) if is_proxy else (),
                own_servers=tuple(s for task in tasks for s in task.own_servers if is_proxy),
            )
        return self._access[node_id]

    @property
    def forgotten(self) -> int:
        """The newest version of which a removal may have been forgotten."""
        return max(self._routes.forgotten, self._certificates.forgotten, self._servers.forgotten)

    def update_since(self, version: int) -> ProxyUpdate | None:
        """Return what a proxy that knows a version is sent; None if nothing has changed."""
        routes = dict(self._routes.since(version))
        hosts = dict(self._certificates.since(version))
        servers = dict(self._servers.since(version))
        if not (routes or hosts or servers or self._config_version > version):
            return None
        return ProxyUpdate(
            config=self._config,
            settings_version=self.settings.version,
            awaited=self.awaited,
            routes=tuple(filter(None, routes.values())),
            certificates=tuple(filter(None, hosts.values())),
            servers=tuple(filter(None, servers.values())),
            removed_routes=tuple(k for k, v in routes.items() if v is None and version),
            removed_certificates=tuple(k for k, v in hosts.items() if v is None and version),
            removed_servers=tuple(k for k, v in servers.items() if v is None and version),
        )

    def _note_awaited(self, changed: Iterable[Task]) -> None:
        rows = filter(None, map(self._view.tasks.get, {*self.awaited, *(t.id for t in changed)}))
        awaited = frozenset(
            task.id
            for task in rows
            if task.status.state is TaskState.RUNNING and task.desired_state is TaskState.SHUTDOWN
            if task.id in self.awaited or self._is_awaited(task)
        )
        if awaited - self.awaited:  # The end of one is not worth a message.
            self._config_version, self._are_proxies_concerned = self._version, True
        self.awaited = awaited

    def _is_awaited(self, task: Task) -> bool:
        """A drain delay is the user's wish to finish the connections first."""
        peers = self._peers.get(task.service_id, ())
        if task.id not in self._tasks or task.drain_seconds:
            return False
        if any(self._server_counts[service_id] for service_id in peers):
            return False
        slot = self._view.tasks.find("slot", (task.service_id, task.slot))
        return task.stop_reason is StopReason.BACKUP or any(map(is_wanted, slot))

    def _record(self, change: Change) -> Iterable[Task]:
        """Return the tasks whose targets or servers a change may affect."""
        tasks, old = self._view.tasks, change.old
        match row := (old if change.new is None else change.new):
            case Task() if row.service_id in self._ports or row.id in self._tasks:
                return (row,)
            case Service() if row.id in self._ports:
                is_same = isinstance(old, Service) and old.spec == row.spec
                return () if is_same else tasks.find("service_id", row.id)
            case Node():
                self._put_node(row.id)
                return tasks.find("node_id", row.id)
            case ProxyTargets():
                known = old.numbers if isinstance(old, ProxyTargets) else {}
                keys = (key for key, _ in row.numbers.items() ^ known.items())
                return filter(None, (tasks.get(key.partition(":")[0]) for key in keys))
            case _:
                return ()

    def _put_node(self, node_id: NodeID) -> None:
        node = self._view.nodes.get(node_id)
        if node is None and node_id in self._view.table(ProxyTargets):
            self._unnumbered.add(node_id)
        is_proxy = node is not None and reach.is_proxy_node(self.settings, node)
        if is_proxy != (node_id in self.proxies):
            self.proxies ^= {node_id}
            self._concerned.add(node_id)
        self._access.pop(node_id, None)

    def _read_routes(self) -> None:
        self._table = add_retiring_routes(self._view, route_table(self._view))
        self._replace(self._routes, self._table.routes)
        former, self._ports, self._peers = self._ports, {}, {}
        for name, route in self._table.routes.items():
            weighted = {backend.service_id for backend in route.backends if backend.weight}
            for backend in route.backends:
                self._peers.setdefault(backend.service_id, set()).update(weighted)
                self._ports.setdefault(backend.service_id, {}).setdefault(backend.port, name)
        for service_id in sorted(former.keys() | self._ports.keys()):
            if former.get(service_id) != self._ports.get(service_id):
                for task in self._view.tasks.find("service_id", service_id):
                    self._put_task(task)

    def _read_certificates(self) -> None:
        self._replace(self._certificates, certificates.host_certificates(self._view, self._table))
        config = ProxyConfig(
            http_port=self.settings.http_port,
            https_port=self.settings.https_port,
            trusted=self.settings.trusted,
            forwarded_from=self.settings.forwarded_from,
            has_access_log=self.settings.has_access_log,
            acme_thumbprint=certificates.acme_thumbprint(self._view),
            has_webhooks=bool(len(self._view.table(StackSource))),
        )
        if config != self._config:
            self._config, self._config_version = config, self._version
            self._are_proxies_concerned = True

    def _replace[V](self, entries: VersionedMap[str, V], wanted: Mapping[str, V]) -> None:
        for key in [*sorted(entries.current.keys() - wanted.keys()), *wanted]:
            self._are_proxies_concerned |= entries.put(key, wanted.get(key), self._version)

    def _put_task(self, changed: Task) -> None:
        """Bring the targets and servers of a task in line with its present row, if it has one."""
        task_id, service_id = changed.id, changed.service_id
        task = self._view.tasks.get(task_id)
        before, after = self._tasks.get(task_id), None if task is None else self._routed(task)
        is_served = task is not None and is_serving(self._view, task)
        servers = self._servers_of(task, after.targets) if task and after and is_served else {}
        for port in sorted(servers.keys() | (before.targets.keys() if before else ())):
            key, server = (service_id, port, task_id), servers.get(port)
            entry = None if server is None else RoutedServer(service_id, port, server)
            self._put_server(key, entry)
        if before == after:
            return
        if before is not None:
            del self._tasks[task_id]
            self._on_node[before.node_id].remove(task_id)
            if not self._on_node[before.node_id]:
                del self._on_node[before.node_id]
            self._encrypted.discard(task_id)
        if after is not None:
            self._tasks[task_id] = after
            self._on_node.setdefault(after.node_id, set()).add(task_id)
            if any(target.is_encrypted for target in after.targets.values()):
                self._encrypted.add(task_id)
            if not all(target.number for target in after.targets.values()):
                self._unnumbered.add(after.node_id)
        for routed in filter(None, (before, after)):
            self._access.pop(routed.node_id, None)
            self._concerned.add(routed.node_id)

    def _put_server(self, key: tuple[ServiceID, int, TaskID], entry: RoutedServer | None) -> None:
        count = self._server_counts.pop(key[0], 0) - (key in self._servers.current)
        if count := count + (entry is not None):
            self._server_counts[key[0]] = count
        if self._servers.put(key, entry, self._version):
            self.servers_version, self._are_proxies_concerned = self._version, True

    def _routed(self, task: Task) -> _RoutedTask | None:
        view, ports = self._view, self._ports.get(task.service_id)
        is_there = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        if not (ports and is_there and task.node_id in view.nodes) or reach.obstacle(task):
            return None
        row = view.table(ProxyTargets).get(task.node_id)
        numbers = {} if row is None else row.numbers
        targets = {
            route_port: Target(
                container_id=container_id_of(task.id),
                port=port,
                number=numbers.get(target_key(task.id, port), 0),
                is_encrypted=reach.is_encrypted(view, task),
                is_on_host=any(place.network_id == "host" for place in task.networks),
            )
            for route_port, port in self._container_ports(task, ports).items()
        }
        own = self._servers_of(task, targets) if self._may_serve_unheard(task) else {}
        servers = (RoutedServer(task.service_id, port, server) for port, server in own.items())
        return _RoutedTask(task.node_id, targets, tuple(servers))

    def _may_serve_unheard(self, task: Task) -> bool:
        """Tell whether a task's writes would last if its node were cut off before it runs."""
        own = self._view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        if own is None or task.desired_state is not TaskState.RUNNING:
            return False
        if not own.spec.task.container.keeps_writes or not task.slot:
            return True
        slot = self._view.tasks.find("slot", (task.service_id, task.slot))
        return {other.node_id for other in slot if has_run(other)} == {task.node_id}

    def _container_ports(self, task: Task, ports: Mapping[int, str]) -> dict[int, int]:
        """Return where a task listens: one that an update replaces keeps its former ports."""
        service = self._view.services.get(task.service_id)
        own = self._view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        if (
            service is None
            or own is None
            or task.spec_version == service.spec_version
            or own.spec.task == service.spec.task
            or route_labels(own.spec.labels) == route_labels(service.spec.labels)
        ):
            return {port: port for port in ports}
        return {port: container_port(port, name, own.spec) for port, name in ports.items()}

    def _servers_of(self, task: Task, targets: Mapping[int, Target]) -> dict[int, Server]:
        view = self._view
        node = view.nodes.get(task.node_id)
        if node is None:
            return {}
        data_path_port = DATA_PATH_PORT if view.cluster is None else view.cluster.data_path_port
        found = {}
        for port, target in targets.items():
            kind = target.is_encrypted
            address = proxy_address(node.mesh_address, data_path_port, is_encrypted=kind)
            if address and target.number:
                found[port] = Server(task_id=task.id, address=address, port=target.number)
        return found

    def _keys_on(self, node_id: NodeID) -> set[str]:
        return {
            target_key(task_id, target.port)
            for task_id in self._on_node.get(node_id, ())
            for target in self._tasks[task_id].targets.values()
        }
