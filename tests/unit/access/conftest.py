"""A cluster in memory with two teams, and its control API as each user may use it."""

import random

import msgspec
import pytest

from manager.access.caller import Caller
from manager.access.resolve import rights_of_account
from manager.access.rights import ADMINISTRATOR
from manager.control import Control
from manager.control.access import collections, grants, subjects
from manager.control.access.lookup import find_account
from manager.control.nodes.open_nodes import mismarked_nodes
from manager.store import Store
from proto.ids import new_id
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Cluster,
    ClusterSpec,
    ContainerSpec,
    EngineDescription,
    Node,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    NodeStatus,
    ServiceSpec,
    TaskSpec,
)
from tests.unit.control.conftest import MemoryLog, StandingClock

replace = msgspec.structs.replace
SHOP, BANK = "/Shared/shop", "/Shared/bank"


def spec_of(name="web", *, labels=None, task=None, **container):
    """Return a service's spec; `task` has fields of its template."""
    template = TaskSpec(container=ContainerSpec(**{"image": "web:1", **container}), **task or {})
    return ServiceSpec(name=name, labels=labels or {}, task=template)


def node_of(name, role=NodeRole.WORKER, level=FEATURE_LEVEL):
    """Return a node that is ready."""
    return Node(
        id=name,
        spec=NodeSpec(role=role),
        role=role,
        description=NodeDescription(hostname=name, engine=EngineDescription(feature_level=level)),
        status=NodeStatus(state=NodeState.READY),
    )


class World:
    """A store with the manager m1 and the workers w1 and w2."""

    def __init__(self, clock=None):
        clock = clock or StandingClock()
        self.store = Store.open(MemoryLog(), clock)
        self.rng = random.Random(7)
        self.control = Control(self.store, clock, self.rng)

    @property
    def view(self):
        """The whole state."""
        return self.store.view()

    async def start(self, level=FEATURE_LEVEL):
        """Create the cluster."""
        spec = ClusterSpec(allowed=("privileged", "devices", "host-pid"))
        cluster = Cluster(id="cluster1", feature_level=level, spec=spec)
        await self.store.update(lambda tx: tx.create(cluster))
        for node in (node_of("m1", NodeRole.MANAGER), node_of("w1"), node_of("w2")):
            await self.store.update(lambda tx, node=node: tx.create(node))
        return self

    def rights(self, name):
        """Return a user's rights; "" is the local socket."""
        return (
            rights_of_account(self.view, find_account(self.view, name)) if name else ADMINISTRATOR
        )

    def as_(self, name, collection=""):
        """Return the control API of one request."""
        return self.control.acting_for(Caller(lambda: self.rights(name), collection))

    def new_id(self):
        """Draw an ID."""
        return new_id(self.rng)

    async def user(self, name, *, is_service=False, **change):
        """Create an account."""
        row_id, values = self.new_id(), subjects.AccountChange(**change)
        await self.control.transact(
            lambda tx: subjects.create_account(tx, row_id, name, values, is_service=is_service)
        )
        await self.mark_nodes()

    async def mark_nodes(self):
        """Do what the leader's loop does."""
        await self.store.update(lambda tx: [tx.update(node) for node in mismarked_nodes(tx)])

    async def collection(self, path, *, by="", **limits):
        """Create a collection."""
        await self.as_(by).transact(lambda tx: collections.create_collection(tx, path, "", limits))

    async def grant(self, subject, role, path, *, by=""):
        """Create a grant, and return its ID."""
        row_id = self.new_id()
        await self.as_(by).transact(lambda tx: grants.create_grant(tx, row_id, subject, role, path))
        return row_id

    async def role(self, name, *actions):
        """Create a role."""
        await self.control.transact(lambda tx: grants.create_role(tx, name, name, "", actions))

    def service(self, name="web"):
        """Return a service."""
        return self.control.services.get(name)

    async def update(self, by, name="web", *, collection="", change=lambda spec: spec):
        """Update a service as a client does, which never sends the ownership."""
        service = self.service(name)
        sent = replace(service.spec, task=replace(service.spec.task, ownership=None))
        await self.as_(by, collection).services.update(name, service.version, change(sent))

    async def roll_back(self, by, name="web"):
        """Return a service to its previous spec."""
        await self.as_(by).services.update(
            name, self.service(name).version, ServiceSpec(), rollback=True
        )


def with_container(**values):
    """Return a change of a spec's container."""
    return lambda spec: replace(
        spec, task=replace(spec.task, container=replace(spec.task.container, **values))
    )


@pytest.fixture
async def world():
    """Give alice Restricted Control on the shop, and bob on the bank."""
    made = await World().start()
    for name, path in (("alice", SHOP), ("bob", BANK)):
        await made.collection(path)
        await made.user(name, default_collection=path)
        await made.grant(name, "restricted-control", path)
    return made
