"""Generates requests with unusual values from a seed.

Only values that stay within the test's own host are used: no other image, no server, no writable
path of the machine, no privileges and no cgroup parent.
"""

import copy

TEXTS = (
    *("", " ", "a", "a b", "a\nb", "a\r\nb", "\t", "a\0b", "\ud800", "é€😀", "\u2028", "\x1b[2J"),
    *("-", "--help", "=", "a=", "=a", "a,b", "a:b", ".", "..", "/", "//a/../b", "a..b", "#", "%s"),
    *("{{", "{{.Task.Slot}}", "{{.Nothing}}", '{{printf "%c" 10}}', '/a{{printf "%c" 0}}'),
    *(
        "0",
        "-1",
        "٣",
        "²",
        "1e999",
        "9" * 30,
        "9" * 5000,
        "999999999",
        "1k",
        "0-99999," * 5000 + "0",
    ),
    *("x" * 64, "x" * 256, "/" + "x/" * 2000, "x" * 70_000, "A=" + "x" * 140_000, "é" * 40),
    *("192.0.2.1", "192.0.2.1 a", "a:192.0.2.1", "a:[::1]", "fe80::1%a\nb", "host-gateway a"),
)
NUMBERS = (
    0,
    1,
    -1,
    -2,
    2,
    999,
    10**6,
    2**31,
    2**32,
    2**53,
    2**62,
    2**63 - 1,
    2**63,
    2**64,
    -(2**63),
)


def text(rng):
    """Return an unusual text."""
    return rng.choice(TEXTS)


def number(rng):
    """Return a number near a boundary."""
    return rng.choice(NUMBERS)


def after(prefix):
    """Return a generator of texts with a valid beginning."""
    return lambda rng: prefix + text(rng)


def fixed(*values):
    """Return a generator that chooses among values."""
    return lambda rng: rng.choice(values)


def either(*generators):
    """Return a generator that chooses among generators."""
    return lambda rng: rng.choice(generators)(rng)


def some(item):
    """Return a generator of lists, a few of them long."""

    def generate(rng):
        items = [item(rng) for _ in range(rng.choice((1, 1, 1, 2)))]
        return items * rng.choice((1, 1, 1, 2000)) if len(str(items)) < 100 else items

    return generate


def pairs(key, value):
    """Return a generator of maps."""
    return lambda rng: {key(rng): value(rng)}


def record(**members):
    """Return a generator of objects; a member that is no generator is kept as it is."""
    return lambda rng: {
        name: member(rng) if callable(member) else member for name, member in members.items()
    }


PATH = either(text, after("/"), fixed("/data"))
MOUNT = either(
    record(Type="volume", Source=text, Target="/data"),
    record(Type="volume", Target=PATH),
    record(Type="volume", Target="/data", VolumeOptions=record(Subpath=text)),
    record(Type="volume", Target="/data", VolumeOptions=record(Labels=pairs(text, text))),
    record(Type="volume", Target="/data", VolumeOptions=record(DriverConfig=record(Name=text))),
    record(Type="tmpfs", Target="/data", TmpfsOptions=record(SizeBytes=number, Mode=number)),
    record(Type="tmpfs", Target="/data", TmpfsOptions=record(Options=some(some(text)))),
    record(Type="bind", Source=after("/nonexistent/a"), Target="/data", ReadOnly=True),
)
SYSCTLS = pairs(either(after("net."), fixed("net.core.somaxconn", "kernel.shmmax")), text)
ULIMITS = some(record(Name=fixed("nofile", "stack", "nproc", "cpu", "x"), Soft=number, Hard=number))
LOG_OPTIONS = either(
    pairs(fixed("max-size", "max-file", "tag", "env", "env-regex", "labels", "format"), text),
    record(**{"max-size": "1k", "max-file": fixed("999999999", "1"), "format": fixed("json", "")}),
)
HEALTH = either(
    record(Test=some(text)),
    record(Test=lambda rng: ["CMD-SHELL", text(rng)[:1000].replace("/", "")], Interval=10**8),
    *(
        record(Test=["CMD", "true"], **{"Interval": 10**8, member: number})
        for member in ("Interval", "Timeout", "Retries", "StartPeriod", "StartInterval")
    ),
)
SHARED = {
    "Hostname": text,
    "User": text,
    "Env": some(either(text, after("A="))),
    "Labels": pairs(text, text),
    "StopSignal": text,
    "Healthcheck": HEALTH,
}


def below(prefix, fields):
    """Return fields with a longer path."""
    return {f"{prefix}.{name}": generator for name, generator in fields.items()}


SERVICE = {
    "Labels": pairs(text, text),
    **below(
        "TaskTemplate.ContainerSpec",
        {
            **SHARED,
            **dict.fromkeys(("Args", "Groups", "Hosts", "CapabilityDrop"), some(text)),
            **below("DNSConfig", dict.fromkeys(("Nameservers", "Search", "Options"), some(text))),
            **dict.fromkeys(("StopGracePeriod", "OomScoreAdj"), number),
            "Dir": PATH,
            "Mounts": some(MOUNT),
            "Sysctls": SYSCTLS,
            "Ulimits": ULIMITS,
            "Privileges.Seccomp": record(Mode="custom", Profile=fixed("e30=", "W10=", "/w==")),
            "Privileges.SELinuxContext.Level": text,
            "Secrets": some(
                record(
                    SecretName="secret",
                    File=record(Name=PATH, UID=either(text, fixed("0")), GID="0", Mode=number),
                )
            ),
        },
    ),
    **below(
        "TaskTemplate",
        {
            **below("Resources.Limits", dict.fromkeys(("NanoCPUs", "MemoryBytes", "Pids"), number)),
            **below("Resources.Reservations", dict.fromkeys(("NanoCPUs", "MemoryBytes"), number)),
            "Resources": record(Limits=record(MemoryBytes=number), SwapBytes=number),
            "Resources.Reservations.GenericResources": some(
                record(DiscreteResourceSpec=record(Kind=text, Value=number))
            ),
            **below("RestartPolicy", dict.fromkeys(("Delay", "MaxAttempts", "Window"), number)),
            "Placement.Constraints": some(either(text, after("node.labels.a!="))),
            "Placement.Preferences": some(record(Spread=record(SpreadDescriptor=text))),
            "Placement.Platforms": some(record(OS=text, Architecture=text)),
            "Placement.MaxReplicas": number,
            "LogDriver": record(Name="json-file", Options=LOG_OPTIONS),
            "Networks": some(record(Target="shared", Aliases=some(text))),
            "ForceUpdate": number,
        },
    ),
    **below("UpdateConfig", dict.fromkeys(("Parallelism", "Delay", "Monitor"), number)),
    "EndpointSpec.Ports": some(
        record(Name=text, TargetPort=number, PublishMode=fixed("host", "ingress"))
    ),
}
CONTAINER = {
    **SHARED,
    "Domainname": text,
    "Cmd": some(text),
    "WorkingDir": PATH,
    "StopTimeout": number,
    "MacAddress": text,
    "Volumes": pairs(PATH, fixed({})),
    "ExposedPorts": pairs(text, fixed({})),
    "NetworkingConfig.EndpointsConfig.shared.Aliases": some(text),
    **below(
        "HostConfig",
        {
            **dict.fromkeys(("Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "Links"), some(text)),
            **dict.fromkeys(("GroupAdd", "CapDrop", "SecurityOpt", "VolumesFrom"), some(text)),
            **dict.fromkeys(("MaskedPaths", "ReadonlyPaths"), some(PATH)),
            **dict.fromkeys(("CpusetCpus", "CpusetMems", "IpcMode", "NetworkMode"), text),
            **dict.fromkeys(("ShmSize", "Memory", "MemoryReservation", "MemorySwap"), number),
            **dict.fromkeys(("NanoCpus", "CpuShares", "CpuPeriod", "CpuQuota"), number),
            **dict.fromkeys(("PidsLimit", "BlkioWeight", "OomScoreAdj"), number),
            "Binds": some(after("volume:/")),
            "Mounts": some(MOUNT),
            "Tmpfs": pairs(fixed("/data"), either(text, after("size="), after("uid="))),
            "Sysctls": SYSCTLS,
            "Ulimits": ULIMITS,
            "Annotations": pairs(text, text),
            "DeviceCgroupRules": some(text),
            "Devices": some(record(PathOnHost="/dev/null", PathInContainer=PATH)),
            "BlkioDeviceReadBps": some(record(Path=PATH, Rate=number)),
            "ConsoleSize": some(number),
            "LogConfig.Config": LOG_OPTIONS,
            "PortBindings": pairs(either(text, fixed("80/tcp")), some(record(HostPort=text))),
        },
    ),
}
EXEC = {
    "Cmd": some(text),
    "Env": some(text),
    "User": text,
    "WorkingDir": PATH,
    "DetachKeys": text,
    "ConsoleSize": lambda rng: [number(rng), number(rng)],
}
NETWORK = {
    "Name": text,
    "Labels": pairs(text, text),
    "Options": pairs(either(text, fixed("com.docker.network.driver.mtu")), text),
    "IPAM.Config": either(
        some(record(Subnet=text)),
        some(record(Subnet="10.99.0.0/24", Gateway=text)),
        some(record(Subnet="10.99.0.0/24", IPRange=text)),
        some(record(Subnet="10.99.0.0/24", AuxiliaryAddresses=pairs(text, text))),
    ),
}
VOLUME = {
    "Name": text,
    "Driver": text,
    "Labels": pairs(text, text),
    "DriverOpts": either(pairs(text, text), record(type="tmpfs", device="tmpfs", o=text)),
}


def varied(base, fields, rng):
    """Return a copy of a valid body with one or two unusual fields, and those fields."""
    body = copy.deepcopy(base)
    changes = {
        path: fields[path](rng) for path in rng.sample(sorted(fields), rng.choice((1, 1, 2)))
    }
    for path, value in changes.items():
        *parents, name = path.split(".")
        place = body
        for parent in parents:
            place = place.setdefault(parent, {})
        place[name] = value
    return body, changes
