"""Who sees the values of variables; placeholders that come back; secrets in URLs."""

import pytest

from engine.routes.services.stack_plans import plan_of
from manager.access.values import HIDDEN, hide_spec, reads_spec, restore_values
from manager.control.stacks.variables import change_variables, read_variables
from manager.store import View
from proto.containers.variables import VARIABLES_LABEL, SecretVariables, format_variables
from proto.deployments.gitwire import VariablesChange, WireVariable
from proto.errors import DeniedError, InvalidError
from proto.levels import PREVIOUS_LEVEL
from proto.objects import Driver, HealthConfig, Mount, ReplicatedJobMode, ReplicatedMode
from tests.unit.access.conftest import SHOP, World, replace, spec_of, with_container
from tests.unit.access.test_stacks import HOST_ROOT, deploy, deployment

VALUES = {
    "env": ("A=sesame", "UNSET", "A=sesame2", "EMPTY="),
    "command": ("redis-server", "--requirepass", "sesame"),
    "args": ("sesame=",),
    "healthcheck": HealthConfig(test=("CMD-SHELL", "redis-cli -a sesame ping")),
}


def test_hidden_spec_is_restored_exactly():
    """Other variables can be set beside the placeholders."""
    spec = spec_of(**VALUES)
    hidden = hide_spec(spec)
    assert "sesame" not in repr(hidden)
    assert hidden.task.container.command == ("redis-server", HIDDEN)
    assert restore_values(View.empty(), hidden, spec) == spec
    changed = with_container(env=("NEW=1", f"A={HIDDEN}"))(hidden)
    assert restore_values(View.empty(), changed, spec).task.container.env == ("NEW=1", "A=sesame")


@pytest.mark.parametrize(
    "fields", [{"env": (f"OTHER={HIDDEN}",)}, {"args": (HIDDEN, "-v")}, {"command": ("sh", HIDDEN)}]
)
async def test_placeholder_without_a_value_is_refused(world, fields):
    """In a new service, in an update and in a deployment."""
    await world.as_("alice").services.create(spec_of(**VALUES))
    for change in (
        world.as_("alice").services.create(spec_of("copy", **fields)),
        world.update("alice", change=with_container(**fields)),
        deploy(world, "alice", deployment(**fields)),
    ):
        with pytest.raises(InvalidError, match="no stored value"):
            await change


@pytest.mark.parametrize(
    ("actions", "reads"),
    [
        (("service.inspect", "service.update"), False),
        (("variable.read",), True),
        (("stack.deploy",), True),
        (("service.create",), True),
    ],
)
async def test_whoever_deploys_reads_values(world, actions, reads):
    """Roles of earlier releases need no new action for that."""
    await world.as_("alice").services.create(spec_of())
    await world.role("custom", *actions)
    await world.grant("bob", "custom", SHOP)
    assert reads_spec(world.view, world.rights("bob"), world.service().spec) == reads


async def test_values_of_a_service_with_more_rights_stay_hidden(world):
    """A member can scale it, but not get at them by taking its bind mount away."""
    await world.as_("", SHOP).services.create(spec_of(mounts=HOST_ROOT, **VALUES))
    stored = world.service().spec.task
    assert not reads_spec(world.view, world.rights("alice"), world.service().spec)
    scaled = ReplicatedMode(replicas=3)
    await world.update("alice", change=lambda spec: replace(hide_spec(spec), mode=scaled))
    assert (world.service().spec.mode, world.service().spec.task) == (scaled, stored)
    with pytest.raises(DeniedError, match=r"variable\.read"):
        await world.update("alice", change=lambda s: with_container(mounts=())(hide_spec(s)))
    await world.grant("alice", "full-control", SHOP)
    assert reads_spec(world.view, world.rights("alice"), world.service().spec)


async def test_nobody_who_can_update_gets_placeholders_while_an_old_manager_may_lead():
    """It would store them."""
    world = await World().start(PREVIOUS_LEVEL)
    await world.role("scaler", "service.inspect", "service.update")
    for name, role in (("ann", "scaler"), ("bob", "view-only")):
        await world.user(name)
        await world.grant(name, role, "/")
    assert [reads_spec(world.view, world.rights(name), spec_of()) for name in ("ann", "bob")] == [
        True,
        False,
    ]


async def test_plan_says_only_which_values_change(world):
    """A path of the plan could have a part of an argument too."""
    await deploy(world, "alice", deployment(env=("A=sesame", "B=same"), args=("sesame=",)))
    wanted = deployment(env=("A=sesame2", "B=same", "C=sesame3"), args=("sesame2=",))
    (change,) = (await plan_of(await deploy(world, "alice", wanted), shows_values=False)).changes
    assert "sesame" not in repr(change)
    assert [line.partition(":")[0] for line in change.details] == [
        "command.0",
        "environment.A",
        "environment.C",
    ]


def store(world, name, value, *, secret):
    """Set a variable of the stack as alice."""
    change = VariablesChange(set=[WireVariable(name=name, value=value, secret=secret)])
    return world.as_("alice").transact(lambda tx: change_variables(tx, "app", change))


async def test_stored_variables_are_hidden_and_kept(world):
    """A viewer gets their names."""
    await deploy(world, "alice", deployment())
    await world.grant("bob", "view-only", SHOP)
    await store(world, "A", "sesame", secret=False)
    await store(world, "A", HIDDEN, secret=False)
    with pytest.raises(InvalidError, match="placeholder"):
        await store(world, "B", HIDDEN, secret=False)
    values = [read_variables(world.as_(name).view(), "app").values for name in ("alice", "bob")]
    assert values == [{"A": "sesame"}, {"A": HIDDEN}]


def with_url(text, value, field="env"):
    """Return a deployment whose service has the secret variable PW in a text."""
    variables = SecretVariables({"${secret:PW}": "key"}, ("URL",))
    text = text.replace("PW", "${secret:PW}")
    labels = {VARIABLES_LABEL: format_variables(variables)}
    wanted = deployment(data=value.encode(), **{field: (f"URL={text}",)})
    (service,) = wanted.services
    spec = with_container(labels=labels)(service.spec)
    return replace(wanted, services=(replace(service, spec=spec),))


@pytest.mark.parametrize("field", ["env", "args"])
@pytest.mark.parametrize(
    ("text", "value"),
    [
        *(("postgres://app:PW@db/app", f"sesame{c}x") for c in "/?#@[]\\\n"),
        ("postgres://app@server:PW@db/app", "sesame/x"),
        ("redis://:PW@cache", "sesame#x"),
        ("amqp://PW:password@queue", "sesame:x"),
    ],
)
async def test_secret_that_breaks_a_url_is_refused(world, text, value, field):
    """The error does not have it."""
    with pytest.raises(InvalidError, match="secret variable PW") as caught:
        await deploy(world, "alice", with_url(text, value, field))
    assert "sesame" not in caught.value.message


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("postgres://app:PW@db/app", "k3%2FZq+8x:=!$& y"),
        ("postgres://PW@db/app", "user:password"),
        ("https://host/PW?to=a@b", "a/b"),
        ("PW", "postgres://app:x@db/app"),
    ],
)
async def test_other_secrets_pass(world, text, value):
    """They are encoded, or are not the user or the password."""
    assert (await deploy(world, "alice", with_url(text, value))).revision == 1


@pytest.mark.parametrize("is_job", [False, True])
async def test_later_value_that_breaks_a_url_is_refused(world, is_job):
    """Before it replaces the stored one."""
    wanted = with_url("postgres://app:PW@db/app", "plain")
    if is_job:
        (service,) = wanted.services
        spec = replace(service.spec, mode=ReplicatedJobMode())
        wanted = replace(wanted, services=(replace(service, spec=spec),))
    await deploy(world, "alice", wanted)
    secret = world.control.secrets.get("app_key")
    for change in (
        store(world, "PW", "a/b", secret=True),
        world.control.secrets.update("app_key", secret.version, replace(secret.spec, data=b"a/b")),
    ):
        with pytest.raises(InvalidError, match="secret variable PW"):
            await change
    await store(world, "OTHER", "a/b", secret=True)


async def test_value_that_a_service_has_already_stays(world, monkeypatch):
    """An earlier release has stored it, and many programs accept an `@`."""
    wanted = with_url("postgres://app:PW@db/app", "a@b")
    with monkeypatch.context() as patch:
        patch.setattr("manager.control.specs.urls.check_urls", lambda *_: None)
        await deploy(world, "alice", wanted)
    await world.update("alice", "app_web", change=with_container(image="web:2"))
    assert world.service("app_web").spec.task.container.image == "web:2"


def cifs(options, target="/d", **more):
    """Return a mount of a volume on a file server."""
    driver = Driver(options={"type": "cifs", "o": options, **more})
    return Mount(type="volume", source="docs", target=target, volume_driver=driver)


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ("addr=nas,password=sesame,vers=3", f"addr=nas,password={HIDDEN},vers=3"),
        ("PASS=a,,sesame=,ro,password2=sesame", f"PASS={HIDDEN},ro,password2={HIDDEN}"),
        ("username=passer,nopass", "username=passer,nopass"),
    ],
)
def test_password_of_a_volume_is_hidden_and_restored(options, shown):
    """The mount may get another target meanwhile."""
    spec = spec_of(mounts=(cifs(options, s3_secret="sesame"),))
    assert hide_spec(spec).task.container.mounts == (cifs(shown, s3_secret=HIDDEN),)
    sent = spec_of(mounts=(cifs(shown, "/e", s3_secret=HIDDEN),))
    restored = restore_values(View.empty(), sent, spec).task.container.mounts
    assert restored == (cifs(options, "/e", s3_secret="sesame"),)


def test_hidden_password_goes_to_no_other_server():
    """Its placeholder counts only among the same options."""
    spec = spec_of(mounts=(cifs("addr=nas,password=sesame"),))
    with pytest.raises(InvalidError, match="no stored value"):
        restore_values(View.empty(), spec_of(mounts=(cifs(f"addr=x,password={HIDDEN}"),)), spec)
