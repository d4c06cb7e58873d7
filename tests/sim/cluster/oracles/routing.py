"""What the manual promises for a request, given the routes that users have written."""

import re
from typing import NamedTuple


class Written(NamedTuple):
    """One route of a service."""

    service: str
    text: str

    @property
    def name(self):
        return self.text.partition(":")[0]

    @property
    def host(self):
        return self.name.partition("/")[0]

    @property
    def options(self):
        return dict(option.partition("=")[::2] for option in self.text.split(",")[1:])

    def matches(self, host, path):
        """Tell whether the route would get a request if it were the only one."""
        return any(f"{h}{path}/".startswith(f"{self.name}/") for h in (host, _to_wildcard(host)))

    def conflicts_with(self, other):
        """Tell whether two services claim the route without sharing it."""
        is_shared = "weight" in self.options | other.options
        return self.name == other.name and self.service != other.service and not is_shared


def _to_wildcard(host):
    return "*." + host.partition(".")[2]


def read_routes(services):
    """Return the routes in the output of `service inspect`, those of the oldest service first."""
    return [
        Written(service["Spec"]["Name"], text)
        for service in sorted(services, key=lambda service: service["CreatedAt"])
        for label, value in service["Spec"]["Labels"].items()
        if label.startswith("swarm.route")
        for text in re.split(r"[\s,]+(?=[^=,\s]+:\d)", value)
    ]


def choose_routes(routes, host, path):
    """Return the routes that share a request, and their options."""
    own = [route for route in routes if route.host == host] or routes
    matching = [route for route in own if route.matches(host, path)]
    name = max((route.name for route in matching), key=len, default="")
    chosen = [route for route in matching if route.name == name]
    return chosen, {key: value for r in reversed(chosen) for key, value in r.options.items()}


def predict_refusal(options, *, is_tls=True, source="", user=""):
    """Return the status with which the proxy answers in place of a task, or None."""
    refusals = (
        (308, not is_tls and "http" not in options),
        (403, "allow" in options and not source.startswith("10.")),
        (401, "auth" in options and not user),
        (308, "redirect" in options),
    )
    return next((status for status, applies in refusals if applies), None)


def choose_issuer(routes, host, default):
    """Return `acme`, `cluster` or `secret`."""
    for name in sorted(route.name for route in routes if route.host == host):
        for options in (route.options for route in routes if route.name == name):
            if issuer := "secret" if "cert" in options else options.get("issuer"):
                return issuer
    return default
