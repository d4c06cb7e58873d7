"""The variables of a stack: who sees and changes them, and what compose files get of them."""

import pytest

from manager.control.files.contents import content_of
from manager.control.stacks.revisions import Origin
from manager.control.stacks.variables import VARIABLES_MAX, change_variables, read_variables
from proto.deployments.gitwire import VariablesChange, WireVariable
from proto.deployments.stacks import Substitution
from proto.errors import DeniedError, InvalidError, NameConflictError, NotFoundError
from proto.objects import StackVariables
from stack.conversion.deployment import objects_of
from stack.conversion.requests import Conversion
from stack.loading.manifest import LoadSettings, load
from stack.variables.dotenv import OptionalDotenv
from stack.variables.interpolation import Variables
from stack.variables.stored import StoredVariables, list_unset
from tests.unit.access.conftest import BANK, SHOP, replace
from tests.unit.access.test_stacks import HOST_ROOT, deploy, deployment

FED = replace(deployment(data=b""), secret_variables={"app_key": "KEY"}, variables=("KEY",))


async def set_variables(world, by, *, collection="", secret=False, remove=(), **values):
    """Change the variables of the stack app."""
    rows = [WireVariable(name=name, value=value, secret=secret) for name, value in values.items()]
    change = VariablesChange(set=rows, remove=list(remove))
    await world.as_(by, collection).transact(lambda tx: change_variables(tx, "app", change))


def read(world, by, collection=""):
    """Return what a user sees of them."""
    return read_variables(world.as_(by, collection).view(), "app")


async def test_secret_variable_feeds_a_secret_and_is_never_returned(world):
    """The revision remembers its name, and a rollback brings that back."""
    await set_variables(world, "alice", TITLE="Shop")
    await set_variables(world, "alice", secret=True, KEY="sesame")
    await deploy(world, "alice", FED)
    secret = world.control.secrets.get("app_key")
    assert content_of(world.view, secret.id, secret.content) == b"sesame"
    assert read(world, "alice") == (SHOP, {"TITLE": "Shop"}, ("KEY",), ("KEY",), ())
    assert "sesame" not in repr(list(world.view.table(StackVariables)))
    await deploy(world, "alice", deployment(env=("A=1",)))
    assert read(world, "alice").last_used == ()
    await world.as_("alice").stacks.roll_back("app", 1, {}, Origin())
    assert read(world, "alice").last_used == ("KEY",)


async def test_variables_belong_to_the_collection(world):
    """Another team's stack of the same name gets none, and cannot ask for them."""
    await set_variables(world, "alice", secret=True, KEY="sesame")
    assert read(world, "bob").secrets == read(world, "bob", SHOP).secrets == ()
    with pytest.raises(InvalidError, match=f"no secret variable KEY in collection {BANK}"):
        await deploy(world, "bob", FED)
    with pytest.raises(DeniedError, match=r"secret\.use"):
        await deploy(world, "bob", FED, SHOP)
    with pytest.raises(DeniedError, match=r"stack\.deploy"):
        await set_variables(world, "bob", collection=SHOP, A="1")
    await deploy(world, "bob", deployment())
    assert read(world, "").secrets == ()
    with pytest.raises(NameConflictError):
        await set_variables(world, "alice", A="1")


async def test_changing_variables_needs_the_rights_of_the_services(world):
    """An administrator's next deployment would put the value into a service with a bind mount."""
    await deploy(world, "", deployment(mounts=HOST_ROOT), SHOP)
    with pytest.raises(DeniedError, match=r"host\.access"):
        await set_variables(world, "alice", SOURCE="/etc")


async def test_invalid_changes_store_nothing(world):
    """A secret does not become visible by a forgotten flag."""
    await set_variables(world, "alice", secret=True, KEY="sesame")
    for values, message in (
        ({"A": "1", "KEY": "new"}, "KEY is secret"),
        ({"pass word": ""}, "invalid variable name: use"),
        ({f"V{i}": "" for i in range(VARIABLES_MAX)}, "can have 500 variables"),
    ):
        with pytest.raises(InvalidError, match=message):
            await set_variables(world, "alice", **values)
    with pytest.raises(NotFoundError, match="has no variable A"):
        await set_variables(world, "alice", remove=["KEY", "A"])
    await set_variables(world, "alice", remove=["KEY"])
    assert not len(world.view.table(StackVariables))


def load_with(text, *, shell=None, dotenv="", files=None):
    """Load a file with the stored variables A, B and C, and the secret one KEY."""
    stored, shell = StoredVariables(dict.fromkeys("ABC", "stored"), ["KEY"]), shell or {}
    file = OptionalDotenv(lambda: dotenv, shell, ".env", pytest.fail, stored)
    variables = Variables(shell, file, stored)
    settings = LoadSettings(directory="/", home="/", variables=variables, read=(files or {}).get)
    return load([("compose.yml", text)], settings), variables


def test_shell_and_dotenv_override_stored_variables():
    """A value in .env may refer to a stored one."""
    text = "services: {web: {image: web, environment: {X: '$A $B $C $D ${E:-e}'}}}"
    manifest, variables = load_with(text, shell={"A": "shell"}, dotenv="B=file\nD=${C}!")
    assert manifest["services"]["web"]["environment"] == {"X": "shell file stored stored! e"}
    assert list_unset(variables, ["A", "E", "GONE"], (), [text]) == {"E": Substitution.DEFAULT}


@pytest.mark.parametrize(
    ("entry", "is_refused"),
    [
        ("X: $DB_PASSWORD", True),
        ("MYSQL_ROOT_PASSWORD: '${ROOT}'", True),
        ("X: $JWT_SECRET", True),
        ("X: '${DB_PASSWORD:-}'", False),
        ("X: $DB_PASSWORD_FILE", False),
        ("ALLOW_EMPTY_PASSWORD: $EMPTY", False),
        ("X: $COMPASS", False),
    ],
)
def test_variable_that_was_never_set_counts_only_as_a_password(entry, is_refused):
    """Its own name tells, or that of the key which gets it."""
    text = f"services: {{web: {{image: web, environment: {{{entry}}}}}}}"
    _, variables = load_with(text, shell={}, dotenv="")
    assert bool(list_unset(variables, (), (), [text])) is is_refused


@pytest.mark.parametrize(
    "text",
    [
        "services: {web: {image: web, user: '${KEY}'}}",
        "services: {web: {image: web, user: '${KEY:-x}'}}",
        "services: {web: {image: web, user: '$FROM_DOTENV'}}",
        "services: {web: {image: web, environment: [$KEY]}}",
        "services: {web: {image: web, label_file: labels}}",
        "{services: {web: {image: web}}, configs: {c: {environment: KEY}}}",
        "{services: {web: {image: web}}, secrets: {c: {environment: FROM_DOTENV}}}",
        "{x-a: &a {user: $KEY}, services: {web: {image: web, <<: *a}}}",
        "services: {web: {image: web, healthcheck: {interval: $KEY}}}",
        "services: {web: {build: {args: {A: $KEY}}}}",
    ],
)
def test_secret_variable_is_refused_where_no_node_fills_it_in(text):
    """The error has the advice."""
    with pytest.raises(InvalidError, match="KEY is secret, so it can only feed a secret"):
        load_with(text, dotenv="FROM_DOTENV=$KEY", files={"/labels": "a=$KEY\n"})


@pytest.mark.parametrize(
    ("shell", "fed", "data"), [({}, {"app_k": "KEY"}, ""), ({"KEY": "x"}, None, "eA==")]
)
def test_request_names_the_secret_variable_unless_the_shell_sets_it(shell, fed, data):
    """The client never has the stored value."""
    text = "{services: {web: {image: web, secrets: [k]}}, secrets: {k: {environment: KEY}}}"
    manifest, variables = load_with(text, shell=shell)
    body, _ = objects_of(Conversion("app", manifest), variables, pytest.fail)
    assert (body.get("SecretVariables"), body["Secrets"][0]["Data"]) == (fed, data)
    assert variables.found == {"KEY"}
