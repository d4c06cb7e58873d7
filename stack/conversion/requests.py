"""Converts a manifest to the requests of the Engine API that deploy the stack. Pure.

The results are the same as those of Docker's client, so that both clients can deploy the same stack
in turn. Source: docker/cli `cli/compose/convert`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from gotext.units import parse_nano_cpus
from proto.containers.hostaccess import ALLOWABLE
from proto.deployments.stacks import IMAGE_LABEL
from proto.errors import InvalidError
from proto.images.references import parse_reference, with_tag
from proto.networking.fixed_addresses import IPV4_OPTION, IPV6_OPTION
from proto.networking.linknames import OPTION_INTERFACE
from proto.parsing.names import NAMESPACE_LABEL
from proto.parsing.units.durations import parse_duration
from proto.services.choices import PUBLISH_ADDRESS
from proto.services.dependencies import DEPENDS_ON
from proto.text import whole_number
from stack.compose.lowering import lower_manifest
from stack.compose.networking import MODE_NETWORKS
from stack.compose_mode import PROJECT_MOUNT, is_compose
from stack.conversion.capabilities import effective_capabilities
from stack.conversion.hostaccess import host_labels
from stack.conversion.order import ROLLBACK, UPDATE, choose_orders
from stack.loading.manifest import Manifest
from stack.schema.dependencies import apply_one_off_policies, dependencies_label, in_order
from stack.schema.duplicates import duplicated, file_target
from stack.schema.keys import CHOICE_KEYS
from stack.schema.ports import check_host_addresses, label_ports
from stack.schema.securityoptions import has_no_new_privileges
from stack.schema.tmpfs import parse_tmpfs
from stack.schema.used_names import DEFAULT_NETWORK, undefined, undefined_names
from stack.variables.secret_references import is_variable_secret, name_variable_secret

NODE_NETWORKS = frozenset({"host", "none", "bridge"})
_NO_NETWORK = "mode-none"

Body = dict[str, Any]


class Wanted(NamedTuple):
    """An object that a stack needs: its name in the cluster, and the request that creates it.

    `body` is None for an external object, which has to exist already.
    """

    name: str
    body: Body | None


_TMPFS_KEYS = {"size": "SizeBytes", "mode": "Mode", "options": "Options"}
_RECURSIONS = {
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
_SUBNET_KEYS = {
    "subnet": "Subnet",
    "gateway": "Gateway",
    "ip_range": "IPRange",
    "aux_addresses": "AuxiliaryAddresses",
}


class Conversion:
    """The conversion of one manifest for one stack."""

    def __init__(self, stack: str, manifest: Manifest, allowed: Collection[str] = ()) -> None:
        """Create the conversion; `allowed` is what the cluster lets services have of its nodes."""
        if is_compose(manifest):
            # The leader refuses what it does not allow, so nothing is dropped here.
            manifest, allowed = lower_manifest(stack, manifest), ALLOWABLE
        self._allowed = allowed
        self._stack = stack
        self._manifest = manifest
        self._files_by_section: dict[str, dict[str, tuple[Wanted, dict[str, Any]]]] = {}

    def scoped(self, name: str) -> str:
        """Return the name of one of the stack's objects in the cluster: `STACK_NAME`."""
        return f"{self._stack}_{name}"

    def labelled(self, labels: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return labels with the label that names the stack."""
        return {**(labels or {}), NAMESPACE_LABEL: self._stack}

    # --- networks, secrets and configs ---

    def networks(self) -> list[Wanted]:
        """Return the networks that the services use."""
        services = self._manifest["services"].values()
        names = {name for service in services for name in _list_networks(service)}
        return [self._network(name) for name in sorted(names)]

    def _network(self, name: str) -> Wanted:
        known = self._manifest.get("networks", {}) | {_NO_NETWORK: MODE_NETWORKS[_NO_NETWORK]}
        if name not in known and name != DEFAULT_NETWORK:
            raise InvalidError(undefined("networks", name))
        network = known.get(name, {})
        if network.get("external"):
            return Wanted(network["name"], None)
        driver = network.get("driver", "")
        body: Body = {
            "Name": network.get("name") or self.scoped(name),
            "Driver": "overlay" if driver in {"", "bridge"} else driver,
            "Options": network.get("driver_opts", {}),
            "Internal": network.get("internal", False),
            "Attachable": network.get("attachable", False),
            "Labels": self.labelled(network.get("labels")),
        }
        if network.get("enable_ipv6"):
            body["EnableIPv6"] = True
        if network.get("enable_ipv4") == "no":
            body["EnableIPv4"] = False
        ipam = network.get("ipam")
        if ipam:
            subnets = [
                {name: one[key] for key, name in _SUBNET_KEYS.items() if key in one}
                for one in ipam.get("config", ())
                if one
            ]
            body["IPAM"] = {"Driver": ipam.get("driver", ""), "Config": subnets}
        return Wanted(body["Name"], body)

    def files(self, section: str) -> dict[str, tuple[Wanted, dict[str, Any]]]:
        """Return the secrets or configs by their keys, each with its mapping in the manifest.

        The requests have no `Data` yet: the caller reads the files and adds it.
        """
        found = {}
        for key, item in self._manifest.get(section, {}).items():
            name = item.get("name") or self.scoped(key)
            if is_variable_secret(key):
                name = name_variable_secret(self._stack, key)
            body: Body | None = None
            if not item.get("external"):
                body = {"Name": name, "Labels": self.labelled(item.get("labels"))}
                if "template_driver" in item:
                    body["Templating"] = {"Name": item["template_driver"]}
                if "driver" in item:
                    options = item.get("driver_opts", {})
                    body["Driver"] = {"Name": item["driver"], "Options": options}
            found[key] = (Wanted(name, body), item)
        return found

    # --- services ---

    def services(self, identifiers: Mapping[str, Mapping[str, str]]) -> dict[str, Body]:
        """Return the specs of the services by their names in the cluster, dependencies first.

        Args:
            identifiers: the IDs of existing objects by name, for `secrets` and for `configs`.

        Raises:
            InvalidError: a service is not valid; the message names it and the key.
        """
        found = {}
        services = apply_one_off_policies(self._manifest["services"])
        for name in in_order(services):
            service = services[name]
            try:
                found[self.scoped(name)] = self._service(name, service, identifiers)
            except InvalidError as error:
                raise InvalidError(f"service {name}: {error.message}") from None
        return found

    def drop_faulty(self) -> Conversion:
        """Return the conversion of the services without faults, so that they can be checked."""
        faulty = {fault.partition(": ")[0].removeprefix("service ") for fault in self.faults()}
        services = {k: dict(v) for k, v in self._manifest["services"].items() if k not in faulty}
        for service in services.values():
            awaited = service.get("depends_on", {}).items()
            service["depends_on"] = {name: word for name, word in awaited if name in services}
        return Conversion(self._stack, self._manifest | {"services": services}, self._allowed)

    def faults(self) -> Iterator[str]:
        """Yield why services could not be deployed: each undefined name, and one more reason."""
        for name, service in self._manifest["services"].items():
            reasons = list(undefined_names(self._manifest, service))
            try:
                self._service(name, service, {"secrets": {}, "configs": {}})
                parse_reference(service["image"])
            except InvalidError as error:
                reasons.append(error.message)
            yield from (f"service {name}: {reason}" for reason in dict.fromkeys(reasons))

    def _service(
        self, name: str, service: dict[str, Any], identifiers: Mapping[str, Mapping[str, str]]
    ) -> Body:
        if not service.get("image"):
            raise InvalidError("the key image is missing: specify an image, or build")
        service = service | duplicated(service)
        deploy = service.get("deploy", {})
        labels = {**self.labelled(deploy.get("labels")), IMAGE_LABEL: service["image"]}
        if service.get("depends_on"):
            # A label in the file wins: it is there for Docker's client, which ignores the key.
            labels.setdefault(DEPENDS_ON, dependencies_label(service["depends_on"]))
        for key, (label, _) in CHOICE_KEYS.items():
            if key in service:
                labels.setdefault(label, service[key])
        if PUBLISH_ADDRESS.label not in labels:
            for label, text in label_ports(service.get("ports", ())).items():
                labels.setdefault(label, text)
        check_host_addresses(service.get("ports", ()), labels)
        task: Body = {
            "ContainerSpec": self._container(service, identifiers),
            "Resources": _with_swap(_resources(deploy.get("resources", {})), service),
            "Placement": _placement(deploy.get("placement", {})),
            "Networks": self._attachments(name, service),
        }
        policy = _restart_policy(service.get("restart", ""), deploy.get("restart_policy"))
        if policy is not None:
            task["RestartPolicy"] = policy
        if "logging" in service:
            logging = service["logging"]
            task["LogDriver"] = {
                "Name": logging.get("driver", ""),
                "Options": logging.get("options", {}),
            }
        spec: Body = _compact(
            {
                "Name": self.scoped(name),
                "Labels": labels,
                "TaskTemplate": _compact(task),
                "Mode": _mode(deploy),
                "EndpointSpec": {
                    **({"Mode": deploy["endpoint_mode"]} if "endpoint_mode" in deploy else {}),
                    "Ports": _ports(service.get("ports", ())),
                },
                "UpdateConfig": _change(deploy.get("update_config")),
                "RollbackConfig": _change(deploy.get("rollback_config")),
            }
        )
        choose_orders(spec, [key for key in (UPDATE, ROLLBACK) if spec.get(key, {}).get("Order")])
        return spec

    def _container(
        self, service: dict[str, Any], identifiers: Mapping[str, Mapping[str, str]]
    ) -> Body:
        environment = service.get("environment", {})
        add, drop = effective_capabilities(service.get("cap_add", ()), service.get("cap_drop", ()))
        dns = {
            "Nameservers": service.get("dns", []),
            "Search": service.get("dns_search", []),
            "Options": service.get("dns_opt", []),
        }
        grace = service.get("stop_grace_period")
        return _compact(
            {
                "Image": with_tag(service["image"]),
                "Command": service.get("entrypoint"),
                "Args": service.get("command"),
                "Hostname": service.get("hostname"),
                "Hosts": [_host(line) for line in service.get("extra_hosts", ())],
                "DNSConfig": _compact(dns),
                "Healthcheck": _healthcheck(service.get("healthcheck")),
                "Env": sorted(k if v is None else f"{k}={v}" for k, v in environment.items()),
                "Labels": host_labels(service, self._allowed)
                | self.labelled(service.get("labels")),
                "Dir": service.get("working_dir"),
                "User": service.get("user"),
                "Groups": service.get("group_add"),
                "Privileges": _compact({"NoNewPrivileges": has_no_new_privileges(service)})
                | service.get("privileges", {}),
                "Mounts": [self._mount(volume) for volume in service.get("volumes", ())]
                + [self._mount(parse_tmpfs(item)) for item in service.get("tmpfs", ())],
                "StopGracePeriod": parse_duration(grace) if grace else None,
                "StopSignal": service.get("stop_signal"),
                "TTY": service.get("tty"),
                "OpenStdin": service.get("stdin_open"),
                "Secrets": self._files("secrets", service, identifiers),
                "Configs": self._files("configs", service, identifiers),
                "ReadOnly": service.get("read_only"),
                "Isolation": service.get("isolation"),
                "Init": service.get("init"),
                "Sysctls": service.get("sysctls"),
                "CapabilityAdd": add,
                "CapabilityDrop": drop,
                "Ulimits": _ulimits(service.get("ulimits", {})),
                "OomScoreAdj": service.get("oom_score_adj"),
            }
        )

    def _attachments(self, name: str, service: dict[str, Any]) -> list[Body]:
        found = []
        for key, attachment in _list_networks(service).items():
            target = self._network(key).name
            aliases = [*(attachment or {}).get("aliases", ()), name]
            body: Body = {"Target": target}
            if target not in NODE_NETWORKS:
                body["Aliases"] = aliases
            options = {**(attachment or {}).get("driver_opts", {})}
            for member, option in (
                ("ipv4_address", IPV4_OPTION),
                ("ipv6_address", IPV6_OPTION),
                ("interface_name", OPTION_INTERFACE),
            ):
                if attachment and member in attachment:
                    options[option] = attachment[member]
            if options:
                body["DriverOpts"] = options
            found.append(body)
        return sorted(found, key=lambda body: str(body["Target"]))

    def _files(
        self,
        section: str,
        service: dict[str, Any],
        identifiers: Mapping[str, Mapping[str, str]],
    ) -> list[Body]:
        kind = "Secret" if section == "secrets" else "Config"
        if section not in self._files_by_section:
            self._files_by_section[section] = self.files(section)
        known = self._files_by_section[section]
        found = []
        for use in service.get(section, ()):
            source = use.get("source", "")
            if source not in known:
                raise InvalidError(undefined(section, source))
            name = known[source][0].name
            target = file_target(section, use)
            found.append(
                {
                    "File": {
                        "Name": target,
                        "UID": use.get("uid", "0"),
                        "GID": use.get("gid", "0"),
                        "Mode": use.get("mode", 0o444),
                    },
                    f"{kind}ID": identifiers[section].get(name, ""),
                    f"{kind}Name": name,
                }
            )
        return sorted(found, key=lambda body: str(body[f"{kind}Name"]))

    def _mount(self, volume: dict[str, Any]) -> Body:
        kind, source = volume.get("type", ""), volume.get("source", "")
        if kind == PROJECT_MOUNT:
            kind = "bind"  # Only checks see one: a deployment has made it files or a volume.
        mount: Body = {
            "Type": kind,
            "Target": volume.get("target", ""),
            "ReadOnly": volume.get("read_only", False),
            "Consistency": volume.get("consistency", ""),
        }
        for other in ("bind", "volume", "tmpfs"):
            if other in volume and other != kind:
                raise InvalidError(f"{other} options are incompatible with type {kind}")
        match kind:
            case "volume":
                mount |= self._named_volume(source, volume.get("volume", {}))
            case "bind":
                mount["Source"] = source
                mount["BindOptions"] = _convert_bind(volume.get("bind", {}))
            case "tmpfs":
                if source:
                    raise InvalidError("invalid tmpfs source, source must be empty")
                options = volume.get("tmpfs", {}).items()
                mount["TmpfsOptions"] = {_TMPFS_KEYS[key]: value for key, value in options if value}
            case _:
                raise InvalidError(
                    f"volume type {kind!r} at {mount['Target']} is not supported: "
                    "use volume, bind or tmpfs"
                )
        return _compact(mount)

    def _named_volume(self, source: str, options: dict[str, Any]) -> Body:
        found: Body = {"NoCopy": True} if options.get("nocopy") else {}
        if not source:
            return {"VolumeOptions": found} if found else {}
        if "subpath" in options:
            found["Subpath"] = options["subpath"]
        known = self._manifest.get("volumes", {})
        if source not in known:
            raise InvalidError(undefined("volumes", source))
        volume = known[source]
        if volume.get("external"):
            return _compact({"Source": volume["name"], "VolumeOptions": found})
        found["Labels"] = self.labelled(volume.get("labels"))
        if "driver" in volume or "driver_opts" in volume:
            found["DriverConfig"] = {
                "Name": volume.get("driver", ""),
                "Options": volume.get("driver_opts", {}),
            }
        return {"Source": volume.get("name") or self.scoped(source), "VolumeOptions": found}


def _compact(body: Body) -> Body:
    """Return a body without its empty members."""
    return {
        key: value
        for key, value in body.items()
        if value is not None and value is not False and value not in ("", [], {}, ())
    }


def _host(line: str) -> str:
    name, _, address = line.partition(":")
    return f"{address.removeprefix('[').removesuffix(']')} {name}"


def _list_networks(service: dict[str, Any]) -> dict[str, Any]:
    if service.get("network_mode") == "none":
        return {_NO_NETWORK: None}
    return service.get("networks") or {DEFAULT_NETWORK: None}


def _convert_bind(options: dict[str, Any]) -> Body:
    found = _compact({"Propagation": options.get("propagation")})
    if member := _RECURSIONS.get(options.get("recursive", "")):
        found[member] = True
    return found


def _healthcheck(check: dict[str, Any] | None) -> Body | None:
    if check is None:
        return None
    test = check.get("test", [])
    if check.get("disable"):
        return {"Test": ["NONE"]}
    times = {
        "Timeout": "timeout",
        "Interval": "interval",
        "StartPeriod": "start_period",
        "StartInterval": "start_interval",
    }
    found = {name: parse_duration(check[key]) for name, key in times.items() if key in check}
    return _compact({"Test": test, **found, "Retries": check.get("retries", 0)})


def _resources(resources: dict[str, Any]) -> Body:
    found: Body = {}
    for key, name in (("limits", "Limits"), ("reservations", "Reservations")):
        given = resources.get(key, {})
        body: Body = {}
        if "cpus" in given:
            body["NanoCPUs"] = parse_nano_cpus(given["cpus"])
        if "memory" in given:
            body["MemoryBytes"] = int(given["memory"])
        if "pids" in given:
            body["Pids"] = given["pids"]
        generic = [
            item["discrete_resource_spec"]
            for item in given.get("generic_resources", ())
            if "discrete_resource_spec" in item
        ]
        if generic:
            body["GenericResources"] = [
                {
                    "DiscreteResourceSpec": {
                        "Kind": one.get("kind", ""),
                        "Value": one.get("value", 0),
                    }
                }
                for one in generic
            ]
        if body:
            found[name] = body
    return found


def _with_swap(resources: Body, service: dict[str, Any]) -> Body:
    """Add the settings for swap; `memswap_limit` counts memory and swap together."""
    if "mem_swappiness" in service:
        resources["MemorySwappiness"] = service["mem_swappiness"]
    if "memswap_limit" in service:
        total, memory = (
            int(service["memswap_limit"]),
            resources.get("Limits", {}).get("MemoryBytes"),
        )
        if not memory or 0 <= total < memory:
            raise InvalidError("memswap_limit needs a memory limit, and must not be below it")
        resources["SwapBytes"] = total - memory if total > 0 else total
    return resources


def _placement(placement: dict[str, Any]) -> Body:
    return _compact(
        {
            "Constraints": placement.get("constraints"),
            "Preferences": [
                {"Spread": {"SpreadDescriptor": one.get("spread", "")}}
                for one in placement.get("preferences", ())
            ],
            "MaxReplicas": placement.get("max_replicas_per_node") or None,
        }
    )


def _restart_policy(restart: str, policy: dict[str, Any] | None) -> Body | None:
    if policy is None:
        word, _, attempts = restart.partition(":")
        match word:
            case "" | "no":
                return None
            case "always" | "unless-stopped":
                return {"Condition": "any"}
            case "on-failure" if (count := whole_number(attempts or "0")) is not None:
                return {"Condition": "on-failure", "MaxAttempts": count}
            case _:
                raise InvalidError(f"invalid restart policy: unknown policy {restart!r}")
    found: Body = {"Condition": policy["condition"]} if "condition" in policy else {}
    for key, name in (("delay", "Delay"), ("window", "Window")):
        if key in policy:
            found[name] = parse_duration(policy[key])
    if "max_attempts" in policy:
        found["MaxAttempts"] = policy["max_attempts"]
    return found


def _mode(deploy: dict[str, Any]) -> Body:
    mode, replicas = deploy.get("mode", ""), deploy.get("replicas")
    match mode:
        case "" | "replicated":
            return {"Replicated": {} if replicas is None else {"Replicas": replicas}}
        case "global" | "global-job" if replicas is not None:
            raise InvalidError("replicas can only be used with replicated or replicated-job mode")
        case "global":
            return {"Global": {}}
        case "global-job":
            return {"GlobalJob": {}}
        case "replicated-job":
            count = 1 if replicas is None else replicas
            return {"ReplicatedJob": {"MaxConcurrent": count, "TotalCompletions": count}}
        case _:
            raise InvalidError(f"unknown mode: {mode}")


def _change(config: dict[str, Any] | None) -> Body | None:
    if config is None:
        return None
    found: Body = {"Parallelism": config.get("parallelism", 1)}
    for key, name in (("delay", "Delay"), ("monitor", "Monitor")):
        if key in config:
            found[name] = parse_duration(config[key])
    for key, name in (
        ("failure_action", "FailureAction"),
        ("max_failure_ratio", "MaxFailureRatio"),
        ("order", "Order"),
    ):
        if key in config:
            found[name] = config[key]
    return found


def _ports(ports: Iterable[dict[str, Any]]) -> list[Body]:
    found = [
        {
            "Protocol": port.get("protocol", "tcp").lower(),
            "TargetPort": port.get("target", 0),
            **({"PublishedPort": port["published"]} if port.get("published") else {}),
            "PublishMode": port.get("mode") or "ingress",
            **({"Name": port["name"]} if "name" in port else {}),
        }
        for port in ports
    ]
    return sorted(found, key=lambda port: int(port.get("PublishedPort", 0)))


def _ulimits(limits: dict[str, Any]) -> list[Body]:
    return [
        {
            "Name": name,
            "Soft": limit["soft"] if isinstance(limit, dict) else limit,
            "Hard": limit["hard"] if isinstance(limit, dict) else limit,
        }
        for name, limit in sorted(limits.items())
    ]
