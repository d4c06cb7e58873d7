"""The control API: the operations of users on the cluster's objects.

There is a class for each kind of object. An operation first checks what does not depend on the
state of the cluster. What does depend on it is checked within the transaction, so that a refusal
waits until that state is committed (`Store.update`). Reads return the committed state. The gate
decides whether a caller may make a request at all; `admission.py` checks what the request stores.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, cast

from manager.access.caller import Caller
from manager.control.callerstore import CallerStore
from manager.control.clients import ClientControl
from manager.control.cluster import ClusterControl
from manager.control.files.control import FileControl
from manager.control.hypothetical_changes import Supposition, supposed
from manager.control.networks import NetworkControl
from manager.control.nodes.control import NodeControl, ObserveManagers
from manager.control.services.control import ServiceControl
from manager.control.tasks import TaskControl
from manager.health.judge import select_failing_routes
from manager.proxy.reports import read_outcome
from manager.store import Store, Transaction, View
from pki.identity import CredentialsSource
from proto.clock import Clock
from proto.ids import NodeID, ServiceID
from proto.objects import Alert, Config, Secret, Service
from proto.routing.outcomes import Counts, Outcome, RouteTask
from proto.routing.traffic import Traffic, TrafficLog
from proto.world import get_world

if TYPE_CHECKING:
    from manager.control.images.control import ImageControl
    from manager.control.signin.control import SignInControl
    from manager.control.stacks.control import StackControl


class Control:
    """The control API of a manager.

    Attributes:
        cluster: the cluster's settings, tokens and keys.
        clients: the certificates of people and programs on other machines.
        networks: overlay networks.
        nodes: the machines of the cluster.
        services: the services, which users create.
        tasks: the tasks of services.
        scaling: the last decisions about services that are scaled by themselves.
        secrets, configs: files that the cluster stores for containers.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: random.Random,
        *,
        credentials: CredentialsSource | None = None,
        observe_managers: ObserveManagers | None = None,
        seal: Callable[[], Awaitable[None]] | None = None,
        scaling: Mapping[ServiceID, str] = {},
        traffic: TrafficLog | None = None,
        local_alerts: Mapping[str, Alert] = {},
    ) -> None:
        """Create the classes for all kinds of objects.

        Args:
            store: the state of the cluster.
            clock: says when a rotation of the root certificate begins.
            rng: draws IDs, tokens and keys, so it is a `SystemRandom` in production.
            credentials: returns this manager's own, by which an external certificate authority
                knows it.
            observe_managers: returns the present status of each manager, which is not in the store.
            seal: encrypts this manager's keys on disk with the cluster's unlock key. It is awaited
                after each change of the cluster, so that a new unlock key holds when the user gets
                the answer.
            scaling: why services that are scaled by themselves have as many tasks as they have, on
                the leader.
            traffic: what the proxies have reported, on the leader.
            local_alerts: by ID, the alerts that only this manager has, such as a lost quorum.
        """
        self.scaling = scaling
        self.local_alerts = local_alerts
        self._traffic = traffic or TrafficLog()
        self._store = store
        self._clock = clock
        self.cluster = ClusterControl(
            store, clock, get_world().secure_rng, credentials=credentials, seal=seal
        )
        self.clients = ClientControl(store, rng)
        self.networks = NetworkControl(store, rng)
        self.nodes = NodeControl(store, observe_managers)
        self.services = ServiceControl(store, rng)
        self.tasks = TaskControl(store)
        self.secrets = FileControl(store, rng, Secret)
        self.configs = FileControl(store, rng, Config)
        self._rng = rng
        self._with_store = partial(
            Control,
            clock=clock,
            rng=rng,
            credentials=credentials,
            observe_managers=observe_managers,
            seal=seal,
            scaling=scaling,
            traffic=traffic,
            local_alerts=local_alerts,
        )

    def recent_traffic(self, service_id: ServiceID) -> dict[str, Traffic]:
        """Return the recent requests to a service, by route; only the leader knows of any."""
        return self._traffic.recent(service_id, self._clock.monotonic())

    def count_requests(self, service_id: ServiceID) -> dict[RouteTask, Counts]:
        """Return what the clients of each route and task have got lately; only the leader knows."""
        return self._traffic.outcomes.count_recent(service_id, self._clock.monotonic())

    def list_failing_routes(self) -> set[str]:
        """Return the routes on which most requests fail; only the leader knows of any."""
        failures, now = self._traffic.failures, self._clock.monotonic()
        offset, found = self._clock.wall() - now, failures.find_failing(now).items()
        certain = {route: at + offset for route, at in found if failures.is_certain(route)}
        return set(select_failing_routes(self.view(), certain))

    def read_outcome(self, service: Service) -> Outcome:
        """Return what a service's clients have got; only the leader knows."""
        return read_outcome(self._traffic, service, self._clock.monotonic())

    def acting_for(self, caller: Caller) -> Control:
        """Return a control API that hides what a caller may not see, and checks its changes."""
        return self._with_store(cast("Store", CallerStore(self._store, caller)))

    async def transact[R](self, change: Callable[[Transaction], R]) -> R:
        """Run a transaction; see `Store.update`."""
        return await self._store.update(change)

    def view(self) -> View:
        """Return the committed state."""
        return self._store.view()

    @cached_property
    def stacks(self) -> StackControl:
        """The deployments and revisions of stacks; their code is loaded at the first use."""
        from manager.control.stacks.control import StackControl  # noqa: PLC0415 -- see above

        return StackControl(self._store, self._rng, self.networks)

    @cached_property
    def images(self) -> ImageControl:
        """The cluster's image store; its code is loaded at the first use."""
        from manager.control.images.control import ImageControl  # noqa: PLC0415 -- see above

        return ImageControl(self._store)

    @cached_property
    def signin(self) -> SignInControl:
        """Tokens, passwords, identity providers and the HTTPS port; loaded at the first use."""
        from manager.control.signin.control import SignInControl  # noqa: PLC0415 -- see above

        return SignInControl(self._store)

    def suppose(self, what: Supposition) -> tuple[View, tuple[NodeID, ...]]:
        """Return the state that changes would lead to, and the nodes that die; see `supposed`."""
        return supposed(self._store.view(), what, now=self._clock.wall())
