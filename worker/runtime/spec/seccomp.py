"""Converts a seccomp profile in Docker's format to `linux.seccomp` of the OCI runtime-spec. Pure.

Docker's format has conditions on capabilities, architectures and the kernel, which the OCI format
lacks. They are evaluated here for one container on one machine. The default profile is that of
containers-common, `/usr/share/containers/seccomp.json`, which has Docker's format. It is made for
containers in user namespaces, and allows them to create further ones, by which they could reach
much more of the kernel's code. So `narrowed` keeps of its permissions only those that
`seccomp_calls` lists, and has its own rules for calls that depend on a capability or an argument.
A newer containers-common can thus forbid more, but not allow more. `narrowed` also adds what Docker
allows and older versions of containers-common do not.

Source: moby `profiles/seccomp`, containers/common `pkg/seccomp`, runtime-spec `config-linux.md`.
"""

from __future__ import annotations

import errno
import functools
from collections.abc import Collection, Iterator, Mapping

import msgspec

from proto.errors import InvalidError
from proto.parsing.json_text import JsonError, decode_json
from worker.runtime.spec.seccomp_calls import UNRESTRICTED

DEFAULT_PROFILE_PATH = "/usr/share/containers/seccomp.json"
DEFAULT_PROFILE_REMEDY = "apt-get install golang-github-containers-common"

# From Go's name of an architecture to that of libseccomp, for all supported architectures.
_NATIVE = {
    "amd64": "SCMP_ARCH_X86_64",
    "arm64": "SCMP_ARCH_AARCH64",
    "arm": "SCMP_ARCH_ARM",
    "386": "SCMP_ARCH_X86",
    "ppc64le": "SCMP_ARCH_PPC64LE",
    "s390x": "SCMP_ARCH_S390X",
    "riscv64": "SCMP_ARCH_RISCV64",
}

# The system calls, mostly for namespaces and mounts, that Docker only allows with CAP_SYS_ADMIN.
# `clone` also creates processes and threads. A filter cannot see whether `clone3` creates a
# namespace, so `clone3` is reported as missing.
_FOR_ADMINISTRATORS = (
    *("fsconfig", "fsmount", "fsopen", "fspick", "mount", "mount_setattr", "move_mount"),
    *("open_tree", "setns", "umount", "umount2", "unshare"),
    *("lsm_get_self_attr", "lsm_list_modules", "lsm_set_self_attr", "quotactl_fd"),
    *("fanotify_init", "lookup_dcookie", "quotactl", "setdomainname", "sethostname"),
)
# Runtimes skip names that their libseccomp does not know; those calls return ENOSYS.
_FOR_EVERYBODY = (
    *("cachestat", "fchmodat2", "futex_requeue", "futex_wait", "futex_waitv", "futex_wake"),
    *("getxattrat", "io_pgetevents", "io_pgetevents_time64", "listmount", "listxattrat"),
    *("map_shadow_stack", "mseal", "removexattrat", "riscv_hwprobe", "setxattrat", "statmount"),
    *("uretprobe", "vmsplice"),
)
# The calls from number 424 on, which have the same order on all architectures.
_RECENT = (
    *("pidfd_send_signal", "io_uring_setup", "io_uring_enter", "io_uring_register", "open_tree"),
    *("move_mount", "fsopen", "fsconfig", "fsmount", "fspick", "pidfd_open", "clone3"),
    *("close_range", "openat2", "pidfd_getfd", "faccessat2", "process_madvise", "epoll_pwait2"),
    *("mount_setattr", "quotactl_fd", "landlock_create_ruleset", "landlock_add_rule"),
    *("landlock_restrict_self", "memfd_secret", "process_mrelease", "futex_waitv"),
    *("set_mempolicy_home_node", "cachestat", "fchmodat2", "map_shadow_stack", "futex_wake"),
    *("futex_wait", "futex_requeue", "statmount", "listmount", "lsm_get_self_attr"),
    *("lsm_set_self_attr", "lsm_list_modules", "mseal", "setxattrat", "getxattrat", "listxattrat"),
    *("removexattrat", "open_tree_attr", "file_getattr", "file_setattr"),
)
_FOR_ARCHITECTURE = {"ppc64le": ("swapcontext",), "riscv64": ("riscv_flush_icache",)}
# Each of these is allowed with its own capability, and with CAP_SYS_ADMIN.
_FOR_EITHER = {"bpf": "CAP_BPF", "perf_event_open": "CAP_PERFMON"}
_CLONE_NAMESPACE_FLAGS = 0x7E020000
_S390 = ("s390", "s390x")
_FOR_NOBODY = ("add_key", "keyctl", "pivot_root", "request_key")
_FOR_CAPABILITY = {
    "CAP_DAC_READ_SEARCH": ("open_by_handle_at",),
    "CAP_SYS_BOOT": ("reboot",),
    "CAP_SYS_CHROOT": ("chroot",),
    "CAP_SYS_MODULE": ("delete_module", "finit_module", "init_module"),
    "CAP_SYS_NICE": ("get_mempolicy", "mbind", "set_mempolicy", "set_mempolicy_home_node"),
    "CAP_SYS_PACCT": ("acct",),
    "CAP_SYS_PTRACE": ("kcmp", "pidfd_getfd", "process_madvise"),
    "CAP_SYS_RAWIO": ("ioperm", "iopl"),
    "CAP_SYS_TIME": ("clock_settime", "clock_settime64", "settimeofday", "stime"),
    "CAP_SYS_TTY_CONFIG": ("vhangup",),
}
# PER_LINUX and PER_LINUX32, each also with UNAME26, and the query. Source: personality(2).
_PERSONALITIES = (0, 8, 0x20000, 0x20008, 0xFFFFFFFF)
# With either of these capabilities a container may read the kernel's log.
_FOR_KERNEL_LOG = ("CAP_SYSLOG", "CAP_SYS_ADMIN")
# Families of sockets. Containers do not need the kernel's cryptography (AF_ALG) or connections to
# the hypervisor (AF_VSOCK), whose code has had vulnerabilities. Audit needs a capability.
_AF_NETLINK, _AF_ALG, _AF_VSOCK, _AF_MAX = 16, 38, 40, 46
_NETLINK_AUDIT, _NETLINK_MAX = 9, 32
# The architectures on which the C library uses `socketcall`. On others only 32-bit programs do.
_SOCKETCALL_ARCHES = ("386", "s390", "s390x")
_ALLOW, _REFUSE = "SCMP_ACT_ALLOW", "SCMP_ACT_ERRNO"
# Any other action, such as logging, may let the call happen.
_REFUSALS = (
    *(_REFUSE, "SCMP_ACT_TRAP"),
    *("SCMP_ACT_KILL", "SCMP_ACT_KILL_PROCESS", "SCMP_ACT_KILL_THREAD"),
)
_EQUAL = "SCMP_CMP_EQ"

# The size of the cache. A node only has few different sets of capabilities, and each result has
# about 12 KiB of JSON.
_CACHE_MAX = 32


class _Argument(msgspec.Struct, frozen=True, omit_defaults=True):
    index: int
    value: int
    op: str
    valueTwo: int = 0  # noqa: N815 -- the name in the format


class _Condition(msgspec.Struct, frozen=True):
    caps: tuple[str, ...] = ()
    arches: tuple[str, ...] = ()
    minKernel: str = ""  # noqa: N815 -- the name in the format


class _Rule(msgspec.Struct, frozen=True):
    action: str
    names: tuple[str, ...] = ()
    name: str = ""
    args: tuple[_Argument, ...] | None = None
    includes: _Condition = _Condition()
    excludes: _Condition = _Condition()
    errnoRet: int | None = None  # noqa: N815 -- the name in the format


class _Architecture(msgspec.Struct, frozen=True):
    architecture: str
    subArchitectures: tuple[str, ...] | None = None  # noqa: N815 -- the name in the format


class _Profile(msgspec.Struct, frozen=True):
    defaultAction: str  # noqa: N815 -- the name in the format
    defaultErrnoRet: int | None = None  # noqa: N815 -- the name in the format
    architectures: tuple[str, ...] = ()
    archMap: tuple[_Architecture, ...] = ()  # noqa: N815 -- the name in the format
    syscalls: tuple[_Rule, ...] = ()
    flags: tuple[str, ...] = ()


@functools.lru_cache(maxsize=2)
def narrowed(profile: bytes, *, is_confined: bool = False) -> bytes:
    """Return the profile of containers-common without everything that Docker's does not allow.

    Args:
        profile: the profile of containers-common.
        is_confined: whether AppArmor also forbids certain families of sockets. If not,
            `socketcall` is refused, as a filter cannot see the family in its arguments.

    Raises:
        InvalidError: the profile cannot be read.
    """
    parsed = _parsed(profile)
    # The rules below decide on these alone, also where the profile refuses them.
    own = {*_FOR_EVERYBODY, *_FOR_EITHER, *_FOR_ADMINISTRATORS, *_FOR_NOBODY}
    own.update(("clone", "clone3", "personality", "socket", "syslog"))
    own.update(*_FOR_CAPABILITY.values(), *_FOR_ARCHITECTURE.values())
    allowed = set(UNRESTRICTED.split())
    (allowed if is_confined else own).add("socketcall")
    rules = [_limit_rule(rule, allowed, own) for rule in parsed.syscalls]
    rules += [
        _Rule(_ALLOW, _FOR_EVERYBODY),
        *(
            _Rule(_ALLOW, names, includes=_Condition(arches=(architecture,)))
            for architecture, names in _FOR_ARCHITECTURE.items()
        ),
        *(rule for name, cap in _FOR_EITHER.items() for rule in _with_either(name, cap)),
        _Rule(_REFUSE, _FOR_NOBODY, errnoRet=errno.EPERM),
        *_only_with("CAP_SYS_ADMIN", _FOR_ADMINISTRATORS),
        *(
            rule
            for name in sorted(_FOR_CAPABILITY)
            for rule in _only_with(name, _FOR_CAPABILITY[name])
        ),
        *_clone_rules(),
        *(
            _Rule(_ALLOW, ("personality",), args=(_Argument(0, value, _EQUAL),))
            for value in _PERSONALITIES
        ),
        *(
            _Rule(_ALLOW, ("syslog",), includes=_Condition(caps=(name,)))
            for name in _FOR_KERNEL_LOG
        ),
        *_socket_rules(),
    ]
    if not is_confined:
        rules[:0] = _socketcall_rules(parsed)
    return msgspec.json.encode(msgspec.structs.replace(parsed, syscalls=tuple(rules)))


@functools.lru_cache(maxsize=_CACHE_MAX)
def with_newer_calls_missing(profile: bytes) -> bytes:
    """Make calls that are newer than all that a custom profile names return ENOSYS.

    The C library then uses an older call, where EPERM would fail the program. runc does this by
    itself, and so with Docker; crun does not. Source: runc, libcontainer/seccomp/patchbpf.

    Raises:
        InvalidError: the profile cannot be read.
    """
    parsed = _parsed(profile)
    if parsed.defaultAction != _REFUSE or parsed.defaultErrnoRet == errno.ENOSYS:
        return profile
    named = {name for rule in parsed.syscalls for name in (*rule.names, rule.name)}
    known = max((i + 1 for i, name in enumerate(_RECENT) if name in named), default=0)
    rule = _Rule(_REFUSE, _RECENT[known:], errnoRet=errno.ENOSYS)
    return msgspec.json.encode(msgspec.structs.replace(parsed, syscalls=(*parsed.syscalls, rule)))


def _limit_rule(rule: _Rule, allowed: Collection[str], own: Collection[str]) -> _Rule:
    """Return a rule without the calls in `own`; unless it refuses, only with the `allowed` ones."""
    names = tuple(
        name
        for name in rule.names or (rule.name,)
        if name not in own and (name in allowed or rule.action in _REFUSALS)
    )
    return msgspec.structs.replace(rule, names=names, name="")


def _only_with(capability: str, names: tuple[str, ...]) -> tuple[_Rule, _Rule]:
    condition = _Condition(caps=(capability,))
    return (
        _Rule(_ALLOW, names, includes=condition),
        _Rule(_REFUSE, names, excludes=condition, errnoRet=errno.EPERM),
    )


def _with_either(name: str, capability: str) -> tuple[_Rule, ...]:
    either = (capability, "CAP_SYS_ADMIN")
    return (
        *(_Rule(_ALLOW, (name,), includes=_Condition(caps=(one,))) for one in either),
        _Rule(_REFUSE, (name,), excludes=_Condition(caps=either), errnoRet=errno.EPERM),
    )


def _socket_rules() -> Iterator[_Rule]:
    """Yield the rules for `socket`, by the family of the socket.

    The family is an argument of 64 bits. A filter compares all of them, but the kernel only uses
    32. So the rules may not use "greater": 0x100000026 would pass a rule for all families greater
    than 40, and means AF_ALG to the kernel. Few rules matter, as runc compiles them for each
    container.
    """
    special = {_AF_NETLINK, _AF_ALG, _AF_VSOCK}
    for family in _arguments(0, set(range(_AF_MAX)) - special):
        yield _Rule(_ALLOW, ("socket",), args=(family,))
    for refused in (_AF_ALG, _AF_VSOCK):
        argument = (_Argument(0, refused, _EQUAL),)
        yield _Rule(_REFUSE, ("socket",), args=argument, errnoRet=errno.EAFNOSUPPORT)
    netlink, audit = _Argument(0, _AF_NETLINK, _EQUAL), _Argument(2, _NETLINK_AUDIT, _EQUAL)
    for protocol in _arguments(2, set(range(_NETLINK_MAX)) - {_NETLINK_AUDIT}):
        yield _Rule(_ALLOW, ("socket",), args=(netlink, protocol))
    condition = _Condition(caps=("CAP_AUDIT_WRITE",))
    yield _Rule(_ALLOW, ("socket",), args=(netlink, audit), includes=condition)


def _arguments(index: int, allowed: Collection[int]) -> Iterator[_Argument]:
    """Yield conditions of which an argument meets one if it has an allowed value.

    Each covers as many values as possible that differ only in their last bits.
    """
    left = set(allowed)
    while left:
        start, size = min(left), 1
        while start % (2 * size) == 0 and left.issuperset(range(start, start + 2 * size)):
            size *= 2
        left -= set(range(start, start + size))
        if size == 1:
            yield _Argument(index, start, _EQUAL)
        else:
            yield _Argument(index, (1 << 64) - size, "SCMP_CMP_MASKED_EQ", valueTwo=start)


def _socketcall_rules(profile: _Profile) -> tuple[_Rule, ...]:
    """Return the rule that refuses `socketcall`; it must come before the rules for `socket`.

    For each allowed `socket` call, libseccomp also allows `socketcall`, for all families, unless an
    earlier rule covers the whole call. Runtimes ignore rules with the same action as the default,
    so this rule returns another error.
    """
    other = errno.ENOSYS if profile.defaultErrnoRet == errno.EPERM else errno.EPERM
    return (
        _Rule(
            _REFUSE,
            ("socketcall",),
            excludes=_Condition(arches=_SOCKETCALL_ARCHES),
            errnoRet=other,
        ),
        *(
            _Rule(_ALLOW, ("socketcall",), includes=_Condition(arches=(name,)))
            for name in _SOCKETCALL_ARCHES
        ),
    )


def _clone_rules() -> tuple[_Rule, ...]:
    admin = ("CAP_SYS_ADMIN",)

    def without_namespaces(index: int) -> tuple[_Argument]:
        return (_Argument(index, _CLONE_NAMESPACE_FLAGS, "SCMP_CMP_MASKED_EQ"),)

    return (
        _Rule(_ALLOW, ("clone", "clone3"), includes=_Condition(caps=admin)),
        _Rule(
            _ALLOW,
            ("clone",),
            args=without_namespaces(0),
            excludes=_Condition(caps=admin, arches=_S390),
        ),
        _Rule(
            _ALLOW,
            ("clone",),
            args=without_namespaces(1),
            includes=_Condition(arches=_S390),
            excludes=_Condition(caps=admin),
        ),
        _Rule(_REFUSE, ("clone3",), excludes=_Condition(caps=admin), errnoRet=errno.ENOSYS),
    )


@functools.lru_cache(maxsize=_CACHE_MAX)
def resolve(
    profile: bytes, capabilities: tuple[str, ...], architecture: str, kernel: tuple[int, int]
) -> msgspec.Raw:
    """Return the value of `linux.seccomp` as JSON.

    Args:
        profile: the profile as JSON, in Docker's format or already in that of OCI.
        capabilities: the capabilities of the container.
        architecture: the machine's architecture by Go's name (`amd64`).
        kernel: the major and minor version of the kernel.

    Raises:
        InvalidError: the profile cannot be read.
    """
    parsed = _parsed(profile)
    result: dict[str, object] = {"defaultAction": parsed.defaultAction}
    if parsed.defaultErrnoRet is not None:
        result["defaultErrnoRet"] = parsed.defaultErrnoRet
    architectures = parsed.architectures or _architectures(parsed.archMap, architecture)
    if architectures:
        result["architectures"] = architectures
    if parsed.flags:
        result["flags"] = parsed.flags
    owned = frozenset(capabilities)
    result["syscalls"] = [
        _rule(rule)
        for rule in parsed.syscalls
        if _applies(rule, owned, architecture, kernel) and (rule.names or rule.name)
    ]
    return msgspec.Raw(msgspec.json.encode(result))


def _parsed(profile: bytes) -> _Profile:
    try:
        return decode_json(profile, _Profile)
    except JsonError as error:
        raise InvalidError(f"the seccomp profile cannot be read: it {error}") from error


def _architectures(table: tuple[_Architecture, ...], architecture: str) -> tuple[str, ...]:
    native = _NATIVE.get(architecture, "")
    for entry in table:
        if entry.architecture == native:
            return (native, *(entry.subArchitectures or ()))
    return (native,) if native and table else ()


def _applies(
    rule: _Rule, owned: frozenset[str], architecture: str, kernel: tuple[int, int]
) -> bool:
    wanted, refused = rule.includes, rule.excludes
    if wanted.arches and architecture not in wanted.arches:
        return False
    if architecture in refused.arches:
        return False
    if not owned.issuperset(wanted.caps):
        return False
    if owned.intersection(refused.caps):
        return False
    if wanted.minKernel and kernel < _version(wanted.minKernel):
        return False
    return not (refused.minKernel and kernel >= _version(refused.minKernel))


def _version(text: str) -> tuple[int, int]:
    major, _, rest = text.partition(".")
    minor = rest.partition(".")[0]
    if not major.isdecimal() or not minor.isdecimal():
        raise InvalidError(f"the seccomp profile has an invalid minKernel: {text!r}")
    return int(major), int(minor)


def _rule(rule: _Rule) -> Mapping[str, object]:
    result: dict[str, object] = {"names": rule.names or (rule.name,), "action": rule.action}
    if rule.args:
        result["args"] = rule.args
    if rule.errnoRet is not None:
        result["errnoRet"] = rule.errnoRet
    return result
