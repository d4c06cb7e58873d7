"""The leader keeps a stack's meaning and project, and lets no change of them leave data behind."""

import pytest

from manager.control.deployments.request import Deployment
from manager.control.stacks.revisions import Origin
from proto.deployments.projects import PART_LABEL
from proto.deployments.stacks import REVISIONS_KEPT
from proto.errors import InvalidError
from proto.objects import Mount, StackProject
from tests.unit.control.test_stacks import OWN, file, replace, roll_back, service

HOME = StackProject("/home/a")
WEB = service("web")


@pytest.fixture
async def deploy(control):
    """Deploy a service of the stack `shop`."""

    async def run(project, wanted=WEB, text="", **more):
        more |= {"project": project, "compose_files": {"compose.yaml": text}}
        deployment = Deployment(stack="shop", services=(wanted,), **more)
        return await control.stacks.deploy(deployment, Origin())

    return run


async def test_meaning_changes_by_a_confirmation_and_by_a_rollback(deploy, control):
    """An older client cannot undo it by accident."""
    await deploy(None)
    with pytest.raises(InvalidError, match="would change to Compose mode: confirm"):
        await deploy(HOME)
    await deploy(HOME, is_confirmed=True)
    with pytest.raises(InvalidError, match="it is in Compose mode"):
        await deploy(None)
    for meaning in ("stack", "compose"):
        await roll_back(control)
        assert control.stacks.inspect_project("shop").meaning == meaning


async def test_another_project_needs_a_confirmation(deploy):
    """A moved folder is known by its file, but two repositories may have the same one."""
    for origin in ("/home/a", "/home/moved", "git.test/a", ""):
        await deploy(StackProject(origin))
    for origin, text in (("/home/b", "other"), ("git.test/b", "")):
        with pytest.raises(InvalidError, match=r"another project \(git.test/a\)"):
            await deploy(StackProject(origin), text=text)


@pytest.mark.parametrize("mount", [Mount("bind", "/srv/db", "/d"), Mount("volume", "db", "/d")])
async def test_confirmation_leaves_no_data_behind(deploy, mount):
    """The mount has to stay."""
    await deploy(None, service("web", mounts=(mount,)))
    with pytest.raises(InvalidError, match=f"would leave its data in {mount.source} behind"):
        await deploy(HOME, is_confirmed=True)
    await deploy(HOME, service("web", mounts=(mount,)), is_confirmed=True)


async def test_files_go_with_their_last_revision(deploy, store):
    """The user's own secrets stay."""
    secrets = file("part", b"x", OWN | {PART_LABEL: "./a"}), file("key", b"x")
    await deploy(HOME, service("web", secrets=["part"]), secrets=secrets)
    for number in range(REVISIONS_KEPT):
        assert len(store.view().secrets) == 2
        await deploy(HOME, service("web", f"web:{number}"))
    assert [row.spec.name for row in store.view().secrets] == ["key"]
    store.check()


async def test_only_a_dry_run_skips_image_policies(deploy):
    """Otherwise any client could."""
    with pytest.raises(InvalidError, match="only a dry run"):
        await deploy(HOME, replace(WEB, is_unbuilt=True))
