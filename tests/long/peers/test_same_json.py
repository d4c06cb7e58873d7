"""Compares the JSON of dockerd and swarmd for objects in every state.

A row in `engine/DESIGN.md` names the fields that it explains as `<!-- json: PATH -->`,
where `*` stands for any text. A difference without a row fails, and so does a path that is equal.
"""

import re
from fnmatch import fnmatchcase

import pytest

from lab.image import make_rootfs_tar
from lab.lab import Lab
from tests.long.peers.api import objects
from tests.long.peers.api.fields import differences, fields_of
from tests.long.peers.docker_swarm.engines import IMAGE
from tests.support import needs
from tests.support.labnames import own_name
from tests.support.packages import ROOT


def fields_at(engine):
    """Create all objects on a manager, and return their fields."""
    engine.docker("node", "update", "--availability", "pause", "w1")
    found = objects.create(engine) | objects.collect(engine) | objects.events(engine)
    return {
        path: value
        for name, members in found.items()
        for path, value in fields_of(name, members, engine.names)
    }


@pytest.fixture(scope="module")
def theirs(make_docker):
    """The fields of a Docker Swarm with a manager and a worker."""
    needs.program("docker")
    engine = objects.Engine(make_docker(1, 1)[0].socket)
    with engine.api:
        return fields_at(engine)


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    """The same of a lab."""
    lab, image = Lab(own_name("json")), tmp_path_factory.mktemp("image") / "rootfs.tar"
    make_rootfs_tar(image)
    lab.up(1, 1)
    try:
        engine = objects.Engine(lab.host("m1").socket)
        with engine.api:
            engine.docker("import", str(image), IMAGE)
            return fields_at(engine)
    finally:
        lab.down()


def test_each_difference_is_documented(ours, theirs):
    """Members that dockerd fills in are there, with the same types and values."""
    page = (ROOT / "engine/DESIGN.md").read_text()
    patterns = " ".join(re.findall(r"<!-- json: (.*?) -->", page)).split()
    different = differences(theirs, ours)
    assert len(theirs) > 5000
    faults = [
        f"{path}: Docker has {values[0]}, Swarm {values[1]}"
        for path, values in different.items()
        if not any(fnmatchcase(path, pattern) for pattern in patterns)
    ]
    faults += [
        f"{pattern} is listed, but does not differ"
        for pattern in patterns
        if not any(fnmatchcase(path, pattern) for path in different)
    ]
    if faults:
        pytest.fail("\n".join(faults), pytrace=False)
