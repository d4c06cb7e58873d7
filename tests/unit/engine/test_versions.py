"""Which API versions are served, and what differs in them."""

from __future__ import annotations

from typing import Any

import pytest

from engine.convert import older
from engine.convert.image import image_to_json
from engine.http.versions import negotiated
from proto.errors import InvalidError
from proto.ids import ImageID
from tests.unit.engine.conftest import Served
from worker.images.api import Image


@pytest.mark.parametrize(
    ("prefix", "expected"), [("", (1, 56)), ("1.24", (1, 24)), ("1.43", (1, 43)), ("1.56", (1, 56))]
)
def test_served_versions_are_taken(prefix: str, expected: tuple[int, int]) -> None:
    """No version means the newest; 1.9 would sort below 1.24."""
    assert expected == negotiated(prefix)


@pytest.mark.parametrize(
    ("prefix", "sentence"),
    [
        (
            "1.57",
            "client version 1.57 is too new. Maximum supported API version is 1.56",
        ),
        (
            "1.9",
            (
                "client version 1.9 is too old. Minimum supported API version is 1.24, "
                "please upgrade your client to a newer version"
            ),
        ),
    ],
)
def test_others_are_refused_with_the_engines_sentence(prefix: str, sentence: str) -> None:
    """Clients show the sentence as it is."""
    with pytest.raises(InvalidError) as caught:
        negotiated(prefix)
    assert sentence == caught.value.message


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        ("1.42", {"RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"], "Size": 10}),
        ("1.43", {"RepoTags": [], "RepoDigests": [], "Size": 10}),
    ],
)
async def test_an_old_list_of_images(served: Served, version: str, expected: Any) -> None:
    """Images without a name were called `<none>`, and each size was there twice."""
    served.backend.images.present = (Image(id=ImageID("sha256:a"), size_bytes=10),)
    for path, member in (("images/json", None), ("system/df", "Images")):
        found = (await served.ask("GET", f"/v{version}/{path}")).json()
        (line,) = found if member is None else found[member]
        assert expected | {"VirtualSize": 10} == {
            name: line[name] for name in [*expected, "VirtualSize"]
        }
    (line,) = (await served.ask("GET", "/v1.44/images/json")).json()
    assert "VirtualSize" not in line


async def test_an_old_description_of_the_node(served: Served) -> None:
    """What has no meaning any more was still there, as false."""
    old = (await served.ask("GET", "/v1.49/info")).json()
    new = (await served.ask("GET", "/v1.50/info")).json()
    assert {name: old[name] for name in old.keys() - new.keys()} == {
        "BridgeNfIptables": False,
        "BridgeNfIp6tables": False,
    }
    older = (await served.ask("GET", "/v1.48/info")).json()
    assert older["RuncCommit"] == {"ID": "", "Expected": ""}


def test_an_old_description_of_an_image() -> None:
    """It had the settings of a container, which were always empty."""
    new = image_to_json(Image(id=ImageID("sha256:a"), size_bytes=10), "overlay2")
    assert older.image(new, (1, 52)) == new
    assert new["Config"] == {}
    former = older.image(new, (1, 51))
    assert former.keys() - new.keys() == {"Parent", "Comment", "DockerVersion", "Author"}
    assert (former["Config"]["Env"], former["Config"]["User"]) == (None, "")
    assert "Hostname" not in former["Config"]
    config = older.image(new, (1, 49))["Config"]
    assert new["Config"].items() <= config.items()
    assert (config["Hostname"], config["Tty"]) == ("", False)
    assert older.image(new, (1, 45)).keys() == former.keys()
    assert older.image(new, (1, 43)).keys() - former.keys() == {
        "Container",
        "ContainerConfig",
        "VirtualSize",
    }


async def test_a_service_has_nothing_that_its_version_did_not_know(served: Served) -> None:
    """As with the Engine: the member is passed over, however it is written."""
    container = {
        "Image": "web",
        "privileges": {"NoNewPrivileges": True},
        "Mounts": [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"Options": [["noexec"]]}}],
    }
    for version, has_privileges, has_options in (
        ("1.43", False, False),
        ("1.44", True, False),
        ("1.46", True, True),
    ):
        body = {"Name": f"web{version[-1]}", "TaskTemplate": {"ContainerSpec": container}}
        answer = await served.ask("POST", f"/v{version}/services/create", body)
        spec = served.backend.fake_control.services.get(answer.json()["ID"]).spec
        found = spec.task.container
        assert found.privileges.no_new_privileges is has_privileges
        assert bool(found.mounts[0].tmpfs_options) is has_options
