"""The switch's links, which the kernel removes as well."""

from typing import override

import pytest

from lab.switch import Switch
from proto.errors import RuntimeFailedError


class Failing(Switch):
    """A switch whose commands fail; it answers which links it has as told."""

    def __init__(self, *answers):
        super().__init__()
        self.answers = list(answers)

    @override
    def ports(self):
        return self.answers.pop(0)

    @override
    def _ip(self, *lines):
        raise RuntimeFailedError('Cannot find device "m1"')


def test_a_link_that_vanishes_while_it_is_removed_is_removed():
    """The kernel removes the link of a host that has ended, perhaps between look and command."""
    Failing({"m1"}, set()).detach("m1")


def test_a_link_that_cannot_be_removed_is_an_error():
    """It is still there after the command."""
    with pytest.raises(RuntimeFailedError, match="Cannot find device"):
        Failing({"m1"}, {"m1"}).detach("m1")
