"""Hosts with a Debian of their own, for what can only be tried where something is installed.

`make machines` runs these tests; they are no part of `make test`. The bare systems and what Swarm
depends on are fetched once and kept in `dist/systems`; hosts reach only the lab's mirror.
"""

import os
import tempfile

import pytest

from tests.long.machines.publishing import KEY, STRANGER
from tests.long.machines.whole import run
from tests.support import needs
from tests.support.labnames import remove_leftovers


@pytest.fixture(scope="session", autouse=True)
def _root():
    needs.root()
    remove_leftovers()


@pytest.fixture(scope="module")
def keyring():
    """The environment of a user with two keys. The agent's socket needs a short path."""
    run("tools/need", "gpg", "gpg-agent")
    with tempfile.TemporaryDirectory() as home:
        environment = os.environ | {"GNUPGHOME": home}
        for address in (KEY, STRANGER):
            generate = ("--quick-generate-key", address, "ed25519", "sign", "never")
            run("gpg", "--batch", "--passphrase=", *generate, env=environment)
        yield environment
        run("gpgconf", "--kill", "gpg-agent", env=environment)


@pytest.fixture(params=["bookworm", "trixie"])
def suite(request):
    """A release of Debian."""
    return request.param
