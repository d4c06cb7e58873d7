"""What users may store as a service: on create, update and rollback, and where it runs."""

import pytest

from manager.access.caller import Caller
from manager.control.access.grants import remove_grant
from manager.control.services.control import write_update
from manager.control.services.submission import Rollback
from proto.access.collections import COLLECTION_LABEL
from proto.errors import (
    DeniedError,
    InvalidError,
    InvariantViolationError,
    NameConflictError,
    NotFoundError,
    SwarmError,
)
from proto.objects import (
    AccessSettings,
    EndpointSpec,
    FileSpec,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    Node,
    NodeRole,
    NodeSpec,
    PortConfig,
    ReplicatedMode,
    SecretReference,
    SubnetConfig,
    ownership_of,
)
from scheduler import eligible
from tests.unit.access.conftest import BANK, SHOP, World, node_of, replace, spec_of, with_container

HOST_ROOT = (Mount("bind", "/", "/host"),)


def collection_of(world, name="web"):
    """Return the collection of a service."""
    return ownership_of(world.service(name).spec.task).collection


def nodes_of(world, name="web"):
    """Return the nodes that may run a service."""
    return sorted(eligible(world.service(name).spec.task, world.view.nodes))


def on_network(target):
    """Return a spec with a network."""
    return spec_of(task={"networks": (NetworkAttachmentConfig(target),)})


def with_secret(secret_id="", name=""):
    """Return a spec with a secret."""
    return spec_of(
        secrets=(SecretReference(secret_id, name, replace(SecretReference().file, name="f")),)
    )


async def error_of(awaitable):
    """Return the class and the message of an operation's error."""
    with pytest.raises(SwarmError) as caught:
        await awaitable
    return type(caught.value), caught.value.message


async def test_the_parameter_wins_over_the_label_and_that_over_the_default(world):
    """An administrator's default is the root."""
    await world.grant("alice", "restricted-control", "/Shared")
    labelled = {COLLECTION_LABEL: BANK + "/"}
    await world.as_("alice").services.create(spec_of("a"))
    await world.as_("alice").services.create(spec_of("b", labels=labelled))
    await world.as_("alice", "/Shared").services.create(spec_of("c", labels=labelled))
    await world.as_("").services.create(spec_of("d"))
    assert [collection_of(world, name) for name in "abcd"] == [SHOP, BANK, "/Shared", "/"]
    assert world.service("d").spec.task.ownership is None


async def test_a_private_collection_is_created_at_its_first_use(world):
    """It is the default of a user without another."""
    await world.user("carol")
    assert "/Shared/Private/carol" not in world.view.collections
    await world.as_("carol").services.create(spec_of())
    assert collection_of(world) == "/Shared/Private/carol"
    assert "/Shared/Private/carol" in world.view.collections


async def test_a_label_from_before_assigns_nothing():
    """Not at the first update after users were added, either; a changed label does."""
    world = await World().start()
    await world.as_("").services.create(spec_of(labels={COLLECTION_LABEL: SHOP}))
    await world.collection(SHOP)
    await world.collection(BANK)
    await world.update("", change=with_container(image="web:2"))
    assert collection_of(world) == "/"
    await world.update("", change=lambda spec: replace(spec, labels={COLLECTION_LABEL: BANK}))
    assert collection_of(world) == BANK


async def test_a_foreign_collection_cannot_be_told_from_a_missing_one(world):
    """An administrator is told which it is."""
    foreign, missing = [
        await error_of(world.as_("alice", path).services.create(spec_of()))
        for path in (BANK, "/Shared/none")
    ]
    assert foreign == (
        DeniedError,
        f"access denied: alice lacks the permission service.create on collection {BANK}",
    )
    assert missing == (DeniedError, foreign[1].replace("bank", "none"))
    with pytest.raises(NotFoundError, match="collection /Shared/none not found"):
        await world.as_("", "/Shared/none").services.create(spec_of())


async def test_a_move_takes_rights_on_both_collections(world):
    """Otherwise a user could push a service into another team's quota."""
    await world.as_("alice").services.create(spec_of())
    with pytest.raises(DeniedError, match=f"service.create on collection {BANK}"):
        await world.update("alice", collection=BANK)
    await world.update("alice", collection="/Shared/Private/alice")
    assert collection_of(world) == "/Shared/Private/alice"


async def test_host_access_is_checked_on_create_update_and_both_rollbacks(world):
    """An administrator's earlier spec is no way around it."""
    denied = pytest.raises(DeniedError, match=r"host\.access .* bind mounts")
    with denied:
        await world.as_("alice").services.create(spec_of(mounts=HOST_ROOT))
    await world.as_("", SHOP).services.create(spec_of(mounts=HOST_ROOT))
    first = world.service().spec_version
    with denied:
        await world.update("alice", change=with_container(image="mine:1"))
    await world.update("alice", change=with_container(mounts=()))
    with denied:
        await world.update("alice", change=with_container(mounts=HOST_ROOT))
    with denied:
        await world.roll_back("alice")
    with denied:
        await world.as_("alice").services.submit(Rollback("web", world.service().version, first))
    await world.grant("alice", "full-control", SHOP)
    await world.roll_back("alice")
    assert world.service().spec.task.container.mounts == HOST_ROOT


async def test_scaling_needs_no_rights_on_what_the_template_has(world):
    """The tasks stay; a label that reaches other collections is still checked."""
    secret_id = await world.as_("bob").secrets.create(FileSpec("key", data=b"x"))
    await world.as_("bob").networks.create(NetworkSpec("vault"))
    spec = with_container(mounts=HOST_ROOT, secrets=with_secret(secret_id).task.container.secrets)
    await world.as_("", SHOP).services.create(spec(on_network("vault")))
    before = world.service()
    await world.update("alice", change=lambda spec: replace(spec, mode=ReplicatedMode(3)))
    assert (world.service().spec.task, world.service().spec_version) == (
        before.spec.task,
        before.spec_version,
    )
    with pytest.raises(DeniedError, match="priority"):
        await world.update(
            "alice", change=lambda spec: replace(spec, labels={"swarm.priority": "99"})
        )
    with pytest.raises(DeniedError, match=r"network\.connect on a network that the service has"):
        await world.update("alice", change=with_container(mounts=()))


async def test_hidden_references_look_like_missing_ones(world):
    """By name, by ID, and by the beginning of an ID."""
    secret_id = await world.as_("bob").secrets.create(FileSpec("key", data=b"x"))
    network_id = await world.as_("bob").networks.create(NetworkSpec("vault"))
    cases = [
        *((on_network, reference) for reference in ("vault", network_id)),
        *((with_secret, reference) for reference in (secret_id, secret_id[:3])),
        (lambda name: with_secret(name=name), "key"),
    ]
    for make, reference in cases:
        hidden = await error_of(world.as_("alice").services.create(make(reference)))
        kind, message = await error_of(world.as_("alice").services.create(make("absent")))
        assert hidden == (kind, message.replace("absent", reference))


async def test_seeing_a_secret_or_network_is_not_using_it(world):
    """So View Only cannot read a secret through a service of its own."""
    await world.grant("alice", "view-only", BANK)
    await world.as_("bob").secrets.create(FileSpec("key", data=b"x"))
    await world.as_("bob").networks.create(NetworkSpec("vault"))
    with pytest.raises(
        DeniedError, match=r'secret\.use on secret "key" in collection /Shared/bank'
    ):
        await world.as_("alice").services.create(with_secret(name="key"))
    with pytest.raises(DeniedError, match=r'network\.connect on network "vault"'):
        await world.as_("alice").services.create(on_network("vault"))


async def test_a_rollback_checks_references_by_todays_grants(world):
    """The secret was usable when the previous spec was written."""
    await world.as_("bob").secrets.create(FileSpec("key", data=b"x"))
    grant_id = await world.grant("alice", "restricted-control", BANK)
    await world.as_("alice").services.create(with_secret(name="key"))
    await world.update("alice", change=with_container(secrets=()))
    await world.control.transact(lambda tx: remove_grant(tx, grant_id))
    with pytest.raises(DeniedError, match=r"secret\.use"):
        await world.roll_back("alice")


async def test_conflicts_name_no_foreign_object(world):
    """Names, ports, subnets, and the users of a shared secret or network."""
    ports = EndpointSpec(ports=(PortConfig(target_port=80, published_port=8080),))
    subnet = (SubnetConfig("10.77.0.0/24"),)
    alice = world.as_("alice")
    await alice.secrets.create(FileSpec("key", data=b"x"))
    await alice.networks.create(NetworkSpec("front"))
    await world.as_("bob").networks.create(NetworkSpec("ledger-net", subnets=subnet))
    foreign = replace(with_secret(name="key"), name="ledger", endpoint=ports)
    foreign = replace(
        foreign, task=replace(foreign.task, networks=on_network("front").task.networks)
    )
    ledger_id = await world.as_("", BANK).services.create(foreign)
    assert await error_of(alice.services.create(spec_of("ledger"))) == (
        NameConflictError,
        "name conflicts with an existing object: service ledger already exists",
    )
    for attempt in (
        lambda: alice.services.create(replace(spec_of(), endpoint=ports)),
        lambda: alice.networks.create(NetworkSpec("mine", subnets=subnet)),
        lambda: alice.secrets.remove("key"),
        lambda: alice.networks.remove("front"),
    ):
        _, message = await error_of(attempt())
        assert "ledger" not in message
        assert ledger_id not in message


async def test_an_id_prefix_is_ambiguous_only_among_visible_services(world):
    """An administrator sees both."""
    await world.as_("alice").services.create(spec_of("a"), service_id="same1")
    await world.as_("bob").services.create(spec_of("b"), service_id="same2")
    assert world.as_("alice").services.get("same").id == "same1"
    with pytest.raises(InvalidError, match="ambiguous"):
        world.as_("").services.get("same")


async def test_a_new_secret_reaches_the_services_of_other_collections(world):
    """Its owner needs no right on them."""
    await world.as_("alice").secrets.create(FileSpec("key", data=b"x"))
    await world.as_("", BANK).services.create(with_secret(name="key"))
    version = world.control.secrets.get("key").version
    await world.as_("alice").secrets.update("key", version, FileSpec("key", data=b"y"))
    assert world.service().spec.task.container.secrets[0].version == 2
    assert collection_of(world) == BANK


async def test_a_spec_that_bypasses_its_checks_is_not_stored(world):
    """This guards against a future way of changing services."""
    await world.as_("alice").services.create(spec_of())
    changed = replace(world.service(), spec=with_container(mounts=HOST_ROOT)(world.service().spec))
    control = world.control.acting_for(Caller(lambda: world.rights("alice")))
    with pytest.raises(InvariantViolationError):
        await control.transact(lambda tx: write_update(tx, changed))
    assert world.service().spec.task.container.mounts == ()


async def test_users_get_the_shared_workers_and_managers_only_without_any(world):
    """Or by the setting."""
    await world.as_("alice").services.create(spec_of())
    assert nodes_of(world) == ["w1", "w2"]
    await world.store.update(lambda tx: tx.create(AccessSettings(schedules_on_managers=True)))
    await world.mark_nodes()
    assert nodes_of(world) == ["m1", "w1", "w2"]
    await world.store.update(lambda tx: tx.delete(AccessSettings, "access"))
    await world.store.update(lambda tx: [tx.delete(Node, name) for name in ("w1", "w2")])
    await world.mark_nodes()
    assert nodes_of(world) == ["m1"]
    await world.store.update(lambda tx: tx.create(node_of("w3")))
    await world.mark_nodes()
    assert nodes_of(world) == ["w3"]


async def move(world, name, collection, *, by="", **spec):
    """Update a node."""
    node = world.control.nodes.get(name)
    await world.as_(by, collection).nodes.update(name, node.version, replace(node.spec, **spec))
    await world.mark_nodes()


async def test_a_moved_node_is_reserved(world):
    """Also against the rollback to a spec whose author could use it."""
    await move(world, "w2", BANK)
    await world.grant("bob", "scheduler", BANK)
    await world.grant("bob", "restricted-control", SHOP)
    await world.as_("bob", SHOP).services.create(spec_of())
    assert nodes_of(world) == ["w1", "w2"]
    await world.update("alice", change=with_container(image="web:2"))
    assert nodes_of(world) == ["w1"]
    await world.roll_back("alice")
    assert (nodes_of(world), world.service().spec.task.container.image) == (["w1"], "web:1")
    row = world.view.spec_versions.get(f"{world.service().id}.{world.service().spec_version}")
    assert row.spec.task == world.service().spec.task
    await move(world, "w2", "/Shared")
    assert (world.control.nodes.get("w2").collection, nodes_of(world)) == ("", ["w1", "w2"])


async def test_a_label_moves_a_node_only_when_it_is_changed(world):
    """Without the label the node follows its role again."""
    await move(world, "w1", "", labels={COLLECTION_LABEL: SHOP})
    assert world.control.nodes.get("w1").collection == SHOP
    await move(world, "w1", "", labels={})
    assert world.control.nodes.get("w1").collection == ""


async def test_full_control_of_a_node_does_not_make_it_a_manager_or_builder(world):
    """Nor can it give the node to a collection in which it has nothing."""
    await move(world, "w1", SHOP)
    await world.grant("alice", "full-control", SHOP)
    await move(world, "w1", "", by="alice", labels={"disk": "ssd"})
    for collection, spec in (
        ("", {"role": NodeRole.MANAGER}),
        ("", {"labels": {"swarm.builder": "true"}}),
        (BANK, {}),
    ):
        with pytest.raises(DeniedError):
            await move(world, "w1", collection, by="alice", **spec)
    assert world.control.nodes.get("w1").spec == NodeSpec(labels={"disk": "ssd"})


async def test_an_administrators_update_lifts_no_restriction_by_accident(world):
    """Only that of what the administrator changes."""
    await world.as_("alice").services.create(spec_of(mounts=(Mount(source="data", target="/d"),)))
    before = world.service().spec.task.ownership
    await world.update(
        "", change=lambda spec: replace(spec, task=replace(spec.task, force_update=1))
    )
    assert world.service().spec.task.ownership == before
    await world.update("", change=with_container(image="web:2"))
    assert world.service().spec.task.ownership == replace(before, images=("/",))


async def test_attaching_a_service_account_takes_its_rights(world):
    """Also on an update that only changes the image; a user cannot be attached."""
    await world.user("proxy", is_service=True)
    await world.grant("proxy", "view-only", SHOP)
    attached = with_container(labels={"swarm.api.account": "proxy"})(spec_of())
    await world.as_("alice").services.create(attached)
    assert world.service().spec.task.ownership.api_account == world.rights("proxy").account_id
    await world.grant("proxy", "view-only", BANK)
    kind, message = await error_of(world.update("alice", change=with_container(image="web:2")))
    assert (kind, "bank" in message, "service account proxy has" in message) == (
        DeniedError,
        False,
        True,
    )
    with pytest.raises(InvalidError, match='service account "bob" not found'):
        await world.update("", change=with_container(labels={"swarm.api.account": "bob"}))


async def test_a_user_may_follow_pushes_only_with_a_template_that_they_could_write(world):
    """With a push they would otherwise run their code with an administrator's mounts."""
    labels = {"swarm.update.on-push": "true"}
    await world.as_("alice").services.create(spec_of("own", labels=labels))
    await world.as_("", SHOP).services.create(spec_of(mounts=(Mount("bind", "/", "/host"),)))
    with pytest.raises(DeniedError, match=r"host\.access"):
        await world.update("alice", change=lambda spec: replace(spec, labels=labels))
