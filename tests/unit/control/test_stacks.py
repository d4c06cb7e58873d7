"""A deployment is applied whole or not at all, and revisions bring a stack back."""

import msgspec
import pytest

from engine.routes.services.stack_plans import described, plan_of
from manager.control.deployments.request import Deployment, WantedService
from manager.control.stacks.revisions import FOUND, FOUND_FIRST, Origin
from manager.store.tasks.spec_versions import lasting_contents
from proto.deployments.stacks import IMAGE_LABEL, REVISIONS_KEPT
from proto.errors import InvalidError, PreconditionError
from proto.objects import (
    ConfigReference,
    ContainerSpec,
    Driver,
    EndpointSpec,
    FileSpec,
    FileTarget,
    GlobalMode,
    Mount,
    NetworkAttachmentConfig,
    NetworkSpec,
    PortConfig,
    RegistryAuth,
    ReplicatedJobMode,
    ReplicatedMode,
    SecretReference,
    ServiceSpec,
    SubnetConfig,
    TaskSpec,
    UpdateCause,
    UpdateReport,
    UpdateState,
    UpdateStatus,
    contents_of,
    file_version_id,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.oldmessages import parse_update_message

replace = msgspec.structs.replace
OWN = {NAMESPACE_LABEL: "shop"}
OTHER = {NAMESPACE_LABEL: "blog"}


def service(name, image="web:1", *, labels=OWN, ports=(), networks=(), mode=None, **container):
    """Return a service; `secrets` and `configs` are names, `ports` published numbers."""
    secrets, configs = container.pop("secrets", ()), container.pop("configs", ())
    spec = ContainerSpec(
        image=image,
        secrets=tuple(SecretReference(secret_name=n, file=FileTarget(name=n)) for n in secrets),
        configs=tuple(ConfigReference(config_name=n, file=FileTarget(name=n)) for n in configs),
        **container,
    )
    attachments = tuple(NetworkAttachmentConfig(target=network) for network in networks)
    published = tuple(PortConfig(target_port=80, published_port=port) for port in ports)
    return WantedService(
        ServiceSpec(
            name=name,
            labels=labels,
            mode=mode or ReplicatedMode(),
            task=TaskSpec(container=spec, networks=attachments),
            endpoint=EndpointSpec(ports=published),
        )
    )


def file(name, data, labels=OWN):
    """Return a secret or config."""
    return FileSpec(name=name, labels=labels, data=data)


def network(name="net", **settings):
    """Return a network."""
    return NetworkSpec(name=name, **{"labels": OWN, **settings})


def rows(store):
    """Return every stored object."""
    return [{row.id: row for row in table} for table in store.view().tables]


def content(store, name):
    """Return the content of a service's only secret or config."""
    (found,) = store.view().services.find("name", name)
    (named,) = contents_of(found.spec).items()
    return store.view().file_versions.get(file_version_id(*named)).data


@pytest.fixture
async def deploy(control):
    """Deploy services, and other objects as keywords."""

    async def run(*services, stack="shop", is_dry_run=False, request_id="", **objects):
        deployment = Deployment(stack=stack, services=services, **objects)
        origin = Origin("root", request_id)
        return await control.stacks.deploy(deployment, origin, is_dry_run=is_dry_run)

    return run


async def roll_back(control, number=0):
    """Roll the stack back."""
    return await control.stacks.roll_back("shop", number, {}, Origin())


async def test_a_deployment_is_one_transaction(deploy, store):
    """However large it is; an unchanged one writes nothing."""
    configs = tuple(file(f"c{i}", bytes([i]) * 900_000) for i in range(3))
    services = [service(f"s{i}", networks=["net"], configs=["c0"]) for i in range(120)]
    version = store.view().version
    for _ in range(2):
        outcome = await deploy(*services, networks=(network(),), configs=configs)
        assert (outcome.revision, store.view().version) == (1, version + 1)
    assert len(store.view().services) == 120
    store.check()


async def test_all_problems_are_reported_and_nothing_changes(deploy, store):
    """Neither the pruning nor the new content happens. Users of a failed object add no noise."""
    await deploy(service("rival", labels=OTHER, ports=[81]), stack="blog")
    await deploy(service("old"), service("db"), secrets=(file("key", b"1"),))
    before = rows(store)
    with pytest.raises(InvalidError) as caught:
        await deploy(
            service("db", mode=GlobalMode()),
            service("a", secrets=["missing"]),
            service("b", ports=[81]),
            service("c", "NOT AN IMAGE"),
            service("d", networks=["outside"]),
            service("rival"),
            secrets=(file("key", b"2"),),
            external_networks=("outside",),
            prunes=True,
        )
    lines = caught.value.message.splitlines()
    assert [line.split()[1].strip(':"') for line in lines] == [
        *("shop", "outside", "db", "a", "b", "c", "rival")
    ]
    assert "swarm service rm db" in lines[2]
    assert "belongs to stack blog" in lines[-1]
    assert rows(store) == before


async def test_a_dry_run_has_the_plan_of_the_deployment(deploy, store):
    """It changes nothing."""
    await deploy(service("web", configs=["app"]), service("old"), configs=(file("app", b"a\nb\n"),))
    wanted = (service("web", "web:2", configs=["app"], mode=ReplicatedMode(replicas=0)),)
    objects = {"configs": (file("app", b"a\nc\n"),), "prunes": True}
    before = rows(store)
    planned = await plan_of(await deploy(*wanted, is_dry_run=True, **objects), shows_values=True)
    assert rows(store) == before
    deployed = await plan_of(await deploy(*wanted, **objects), shows_values=True)
    assert planned == replace(deployed, deployment=0)
    config, old, web = planned.changes
    assert config.details == ["content changed", "  -b", "  +c"]
    assert (old.name, old.action) == ("old", "remove")
    assert web.details == [
        "deploy.replicas: 1 becomes 0",
        'image: "web:1" becomes "web:2"',
    ]
    assert (web.replaces_tasks, web.new_contents) == (True, ["config app"])


async def test_ports_move_between_services(deploy, store):
    """Two swap theirs, one takes that of a pruned service, and none is lost to the pool."""
    await deploy(service("a", ports=[81]), service("b", ports=[82]), service("c", ports=[83]))
    wanted = {"any": [0], "a": [82], "b": [81], "d": [83, 30000]}
    await deploy(*(service(name, ports=ports) for name, ports in wanted.items()), prunes=True)
    assert {
        row.spec.name: [port.published_port for port in row.endpoint.ports]
        for row in store.view().services
    } == wanted | {"any": [30001]}


@pytest.mark.parametrize("section", ["secrets", "configs"])
@pytest.mark.parametrize("labels", [OTHER, {}])
async def test_a_file_of_somebody_else_keeps_its_content(deploy, control, store, section, labels):
    """The same holds for Docker's client, which updates the file with its own stack's label."""
    files = getattr(control, section)
    await files.create(file("key", b"live", labels))
    before = rows(store)
    with pytest.raises(InvalidError, match="has a different content"):
        await deploy(service("web"), **{section: (file("key", b"trial"),)})
    with pytest.raises(PreconditionError, match="has a different content"):
        await files.update("key", files.get("key").version, file("key", b"trial"))
    assert rows(store) == before
    await files.update("key", files.get("key").version, file("key", b"live"))
    await deploy(service("web"), **{section: (file("key", b"live"),)})
    assert files.get("key").spec.labels == (labels or OWN)


async def test_a_spec_cannot_claim_another_stack(deploy):
    """Otherwise it would escape the checks of ownership."""
    with pytest.raises(InvalidError, match=f"service web needs the label {NAMESPACE_LABEL}=shop"):
        await deploy(service("web", labels=OTHER))


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"is_internal": True}, "internal"),
        ({"options": {"encrypted": ""}}, "encrypted"),
        ({"options": {"com.docker.network.driver.mtu": "1300"}}, "the MTU"),
        ({"has_ipv6": True}, "enable_ipv6"),
        ({"subnets": (SubnetConfig(subnet="10.9.0.0/24"),)}, "the subnet"),
    ],
)
async def test_a_network_setting_that_cannot_change_is_refused(deploy, settings, named):
    """The error has the steps."""
    await deploy(networks=(network(),))
    with pytest.raises(InvalidError, match=f"network net: {named} cannot be changed.*new name"):
        await deploy(networks=(network(**settings),))


async def test_a_network_gets_new_labels_and_becomes_attachable(deploy, control):
    """The file may also name the subnet that the network has."""
    await deploy(networks=(network(),))
    old = control.networks.get("net")
    subnets = (SubnetConfig(subnet=old.subnets[0].subnet),)
    await deploy(networks=(network(labels=OWN | {"a": "b"}, is_attachable=True, subnets=subnets),))
    new = control.networks.get("net")
    assert (new.id, new.spec.is_attachable, new.spec.labels["a"]) == (old.id, True, "b")


async def test_new_options_of_a_volume_are_refused(deploy):
    """Naming the default driver is no change."""

    def database(driver):
        mount = Mount(source="data", target="/data", volume_labels=OWN, volume_driver=driver)
        return service("db", mounts=(mount,))

    await deploy(database(Driver()))
    await deploy(database(Driver(name="local")))
    with pytest.raises(InvalidError, match=r"volume data: .*swarm volume rm data"):
        await deploy(database(Driver(options={"type": "tmpfs", "device": "tmpfs"})))


async def test_a_service_keeps_its_digest_credentials_and_forced_updates(deploy, control):
    """The registry was away at the second deployment."""
    labels, pinned = OWN | {IMAGE_LABEL: "web:1"}, f"web:1@sha256:{'a' * 64}"
    auth = RegistryAuth(username="u", password="p")
    await deploy(replace(service("web", pinned, labels=labels), registry_auth=auth))
    web = control.services.get("web")
    forced = replace(web.spec, task=replace(web.spec.task, force_update=1))
    await control.services.update("web", web.version, forced)
    web = control.services.get("web")
    await deploy(replace(service("web", labels=labels), keeps_image=True))
    assert control.services.get("web") == web
    assert web.registry_auth == auth


async def test_a_service_rollback_takes_back_contents_that_came_with_the_image(
    deploy, control, store
):
    """A second rollback brings both again. A content that was changed alone stays."""

    async def toggle():
        web = control.services.get("web")
        await control.services.update("web", web.version, ServiceSpec(), rollback=True)
        return control.services.get("web").spec.task.container.image, content(store, "web")

    for number in (1, 2):
        await deploy(
            service("web", f"web:{number}", configs=["c"]), configs=(file("c", b"%d" % number),)
        )
    assert lasting_contents(control.services.get("web")) == {}
    assert await toggle() == ("web:1", b"1")
    assert await toggle() == ("web:2", b"2")
    await deploy(service("web", "web:3", configs=["c"]), configs=(file("c", b"2"),))
    assert await toggle() == ("web:2", b"2")


@pytest.mark.parametrize(
    ("message", "stays_paused"),
    [("update paused due to failure of task x", False), ("update paused as asked for", True)],
)
async def test_a_fixed_config_ends_a_pause_after_a_failure(
    deploy, control, store, message, stays_paused
):
    """A pause that the user wanted is kept."""
    web = service("web", configs=["c"])
    await deploy(web, configs=(file("c", b"broken"),))
    report = parse_update_message(message, UpdateState.PAUSED)
    status = UpdateStatus(state=UpdateState.PAUSED, message=message, report=report)
    await store.update(
        lambda tx: tx.update(replace(control.services.get("web"), update_status=status))
    )
    await deploy(web, configs=(file("c", b"fixed"),))
    assert control.services.get("web").update_status == (status if stays_paused else None)


async def test_a_rollback_restores_services_and_contents_together(deploy, control, store):
    """Pruned services return, later ones go, and a removed network is recreated."""
    await deploy(
        service("web", secrets=["key"]),
        service("old", networks=["net"]),
        secrets=(file("key", b"first password"),),
        networks=(network(),),
        compose_files={"compose.yaml": "one"},
    )
    second = (service("web", "web:2", secrets=["key"]), service("new"))
    await deploy(*second, secrets=(file("key", b"second password"),), prunes=True)
    await control.networks.remove("net")
    found = control.stacks.compare("shop", 0)
    changes = await described(found.old, found.new, found.view, found.view, shows_values=True)
    assert [(change.name, change.action) for change in changes] == [
        *(("net", "remove"), ("key", "update"), ("new", "create")),
        *(("old", "remove"), ("web", "update")),
    ]
    assert "password" not in repr(changes)
    outcome = await roll_back(control)
    assert (outcome.revision, outcome.restores) == (3, 1)
    assert [row.spec.name for row in control.services.all()] == ["old", "web"]
    assert content(store, "web") == b"first password"
    assert control.secrets.data(control.secrets.get("key")) == b"first password"
    revision, state = control.stacks.revision("shop", 3)
    assert (revision.description, state.compose_files) == ("rollback to 1", {"compose.yaml": "one"})
    assert b"password" not in msgspec.msgpack.encode(state)


async def test_revisions_are_limited_and_protect_their_contents(deploy, control, store):
    """The secret alone would keep one version."""
    labels = OWN | {"swarm.versions.kept": "1"}
    for number in range(1, REVISIONS_KEPT + 4):
        await deploy(
            service("web", secrets=["key"]), secrets=(file("key", b"%d" % number, labels),)
        )
    kept = [row.number for row in control.stacks.history("shop")]
    assert kept == list(range(REVISIONS_KEPT + 3, 3, -1))
    assert sorted(int(row.data) for row in store.view().file_versions) == sorted(kept)
    with pytest.raises(PreconditionError, match="has no revision 3"):
        await roll_back(control, 3)
    await roll_back(control, 4)
    assert content(store, "web") == b"4"


async def test_a_rollback_without_a_removed_secret_changes_nothing(deploy, control, store):
    """Revisions do not keep anybody from removing a secret."""
    await deploy(service("web", secrets=["key"]), secrets=(file("key", b"1"),))
    await deploy(service("web"))
    await control.secrets.remove("key")
    before = rows(store)
    with pytest.raises(InvalidError, match="secret key of revision 1 was removed"):
        await roll_back(control)
    assert rows(store) == before
    await control.secrets.create(file("key", b"2", {}))
    assert "the present one of that name is used" in (await roll_back(control)).warnings[0]
    assert content(store, "web") == b"2"


async def test_a_rollback_leads_to_what_ran_before_the_deployment(deploy, control):
    """That may have come from another client."""
    await control.services.create(service("web", "web:0").spec)
    await deploy(service("web", "web:1"))
    web = control.services.get("web")
    await control.services.update("web", web.version, service("web", "web:hotfix").spec)
    await deploy(service("web", "web:2"))
    descriptions = [row.description for row in control.stacks.history("shop")]
    assert descriptions == ["deployment", FOUND, "deployment", FOUND_FIRST]
    await roll_back(control)
    assert control.services.get("web").spec.task.container.image == "web:hotfix"


async def test_a_rollback_undoes_a_change_by_another_client(deploy, control):
    """It leads to the newest revision, and a second one undoes the first."""
    for number in (1, 2):
        await deploy(service("web", f"web:{number}"))
    web = control.services.get("web")
    await control.services.update("web", web.version, service("web", "web:3").spec)
    assert control.stacks.compare("shop", 0).revision == 2
    for image in ("web:2", "web:3"):
        await roll_back(control)
        assert control.services.get("web").spec.task.container.image == image


@pytest.mark.parametrize("state", [UpdateState.ROLLBACK_COMPLETED, UpdateState.PAUSED])
async def test_a_rollback_skips_a_failed_revision(deploy, control, store, state):
    """The history marks it at once, and naming it gets a warning."""
    await deploy(service("web", "web:good"))
    good = control.services.get("web").spec
    await deploy(service("web", "web:bad"))
    web = control.services.get("web")
    status = UpdateStatus(state=state, report=UpdateReport(UpdateCause.TASK_FAILED))
    failed = replace(web, spec=good if state.is_rollback else web.spec, update_status=status)
    await store.update(lambda tx: tx.update(failed))
    assert [row.has_failed for row in control.stacks.history("shop")] == [True, False]
    await deploy(service("web", "web:better"))
    assert [row.has_failed for row in control.stacks.history("shop")] == [False, True, False]
    assert (await roll_back(control)).restores == 1
    assert (await roll_back(control, 2)).warnings == ("revision 2 failed when it was deployed",)


async def test_revisions_end_with_the_last_object(deploy, control):
    """Docker's client removes a stack object by object."""
    await deploy(service("web"), networks=(network(),), configs=(file("c", b"1"),))
    await control.services.remove("web")
    await control.configs.remove("c")
    assert len(control.stacks.history("shop")) == 1
    await control.networks.remove("net")
    assert control.stacks.history("shop") == []


async def test_a_job_runs_again_once_for_each_request(deploy, control):
    """A follower repeats a request whose answer was lost with the leader."""
    job = service("job", mode=ReplicatedJobMode())
    versions = []
    for request_id in ("first", "first", "second", "second"):
        outcome = await deploy(job, request_id=request_id)
        versions.append(control.services.get("job").spec_version)
        assert outcome.revision == 1
    assert versions[0] == versions[1] < versions[2] == versions[3]


async def test_users_of_an_external_secret_follow_its_content(deploy, store):
    """The plan names them."""
    await deploy(secrets=(file("key", b"1"),))
    await deploy(service("reader", labels=OTHER, secrets=["key"]), stack="blog")
    plan = await plan_of(await deploy(secrets=(file("key", b"2"),)), shows_values=True)
    assert [(change.name, change.new_contents) for change in plan.changes] == [
        *(("key", []), ("reader", ["secret key"]))
    ]
    assert content(store, "reader") == b"2"


async def test_a_stack_fits_its_network_or_is_refused(deploy, store):
    """A subnet from the pool is joined by another; one that the user chose is not."""
    services = [service(f"s{i}", networks=["net"]) for i in range(300)]
    before = rows(store)
    with pytest.raises(InvalidError, match=r"has 253 IP addresses, but .* would need 600"):
        await deploy(*services, networks=(network(subnets=(SubnetConfig(subnet="10.9.0.0/24"),)),))
    assert rows(store) == before
    await deploy(*services, networks=(network(),))
    assert len(store.view().services) == 300
