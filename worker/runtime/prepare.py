"""Prepares a container on the disk, before the runtime is called: its root, config and files.

This blocks and runs in a thread. After a crash or an error at any step, `removal.destroy` removes
what was created; this module does not clean up itself.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from proto.errors import RuntimeFailedError, SettingsRefusedError
from worker.files.owners import owner_on_node
from worker.runtime.api import ContainerArchive, ContainerConfig, ContainerFile, ContainerMount
from worker.runtime.directory import ContainerDirectory, write_private
from worker.runtime.linux import procfs
from worker.runtime.mounts import binds, memoryfiles, rootfs
from worker.runtime.namespaces import shared, userns
from worker.runtime.spec import devices, hostdns, network_files, ocispec, seccomp, users
from worker.runtime.spec.hostfacts import HostFacts
from worker.runtime.spec.seccomp_cache import FilterCache
from worker.runtime.spec.users import ProcessUser

_HOST_HOSTS = Path("/etc/hosts")
_HOST_RESOLV_CONF = hostdns.HOST_FILE


class Preparation:
    """Prepares one container; `users` is its place for mounts with mapped IDs (`userns`).

    `after_step` is called with the name of each step; tests simulate crashes there.
    """

    def __init__(
        self,
        config: ContainerConfig,
        facts: HostFacts,
        directory: ContainerDirectory,
        *,
        cgroup: str,
        users: Path,
        filters: FilterCache,
        after_step: Callable[[str], None],
        files: Sequence[ContainerFile] = (),
    ) -> None:
        self._files = files
        self._archives = [file for file in files if isinstance(file, ContainerArchive)]
        self._config = config
        self._facts = facts
        self._directory = directory
        self._cgroup = cgroup
        self._users = users
        self._filters = filters
        self._after_step = after_step
        self._seccomp: msgspec.Raw | None = None
        self._identity = ProcessUser()

    def run(self) -> None:
        """Run all steps.

        Raises:
            SwarmError: something in the config does not exist or is not valid.
            OSError: an error of the disk.
        """
        directory = self._directory.path
        check_sources(self._config, self._facts)
        write_config(self._config, self._directory, self._after_step)
        if self._config.log.json is not None:
            self._directory.spool.mkdir(mode=0o700, exist_ok=True)
        own = self._config.user_namespace
        # What the node's root does with the container's files is done before their IDs are mapped.
        is_lasting = self._config.is_lasting and own is None
        step = Path(self._config.step_directory) if self._config.step_directory else None
        rootfs.mount(self._config.layers, directory, is_lasting=is_lasting, own=step)
        self._after_step("mount")
        with rootfs.opened(directory) as root_fd:
            self._identity = identify(self._config, root_fd)
            rootfs.clear_mount_points(root_fd, self._config.mounts, has_hostname=step is None)
            if step is None:
                rootfs.add_standard_files(root_fd)
            else:
                # These may stay in a step's layer, and crun would give them the sticky bit.
                targets = [mount.target for mount in self._config.mounts]
                for target in ("/etc/hosts", *targets, *(file.target for file in self._files)):
                    rootfs.ensure_directory(root_fd, posixpath.dirname(target))
            rootfs.ensure_directory(root_fd, self._config.working_dir)
            self._claim_volumes(root_fd)
            unpacked = self._unpack_archives()
            rootfs.fill_volumes(root_fd, self._config, self._after_step)
        self._after_step("content")
        mounts = binds.pin(self._config.mounts, directory) + unpacked
        self._after_step("binds")
        owner = own.first_id if own is not None else 0
        mounts += memoryfiles.lay(memoryfiles.owned(self._files, owner), directory, owner)
        mounts += shared.memory_mounts(self._config, directory, owner)
        if self._archives:
            from worker.runtime.project import mountpoints  # noqa: PLC0415 -- late

            mounts = mountpoints.create_mount_points(directory, mounts, self._config.working_dir)
        self._after_step("memory files")
        self._write_files()
        self._after_step("files")
        shown = directory
        if own is not None:
            shown, mounts = userns.stage(
                self._config, directory, mounts, self._users, after_step=self._after_step
            )
        self._write_bundle(shown, mounts)
        self._after_step("bundle")

    def _claim_volumes(self, root_fd: int) -> None:
        if any(mount.claim_record for mount in self._config.mounts):
            from worker.runtime.project.claims import claim_volumes  # noqa: PLC0415 -- late

            claim_volumes(root_fd, self._config.mounts, self._identity)

    def _unpack_archives(self) -> list[ContainerMount]:
        if not self._archives:
            return []
        from worker.runtime.project.mounting import unpack_archives  # noqa: PLC0415 -- late

        return unpack_archives(
            *(self._archives, self._config, self._directory.path, self._identity),
            self._after_step,
            files=self._files,
        )

    def _write_bundle(self, shown: Path, mounts: Sequence[ContainerMount]) -> None:
        """Write `config.json`; `shown` is the container's directory as its root sees it."""
        directory = self._directory.path
        values = memoryfiles.read_secret_values(directory)
        config = self._config if values is None else values.fill_config(self._config)
        self._seccomp = seccomp_of(self._config, self._facts)
        secret_env = [f"{f.variable}={f.data.decode()}" for f in self._files if f.variable]
        document = ocispec.build(
            msgspec.structs.replace(
                config,
                mounts=tuple(map(_known, mounts)),
                env=(*config.env, *secret_env),
            ),
            msgspec.structs.replace(
                self._facts,
                devices=devices.devices_of(self._config),
                disks=devices.disk_numbers(self._config.limits),
            ),
            ocispec.BundlePaths(
                rootfs=str(shown / "rootfs"),
                hosts=str(shown / "hosts"),
                hostname=str(shown / "hostname"),
                resolv_conf=str(shown / "resolv.conf"),
                cgroup=self._cgroup,
                namespaces=shared.joined_namespaces(self._config, directory.parent),
            ),
            self._identity,
            self._seccomp,
        )
        annotations = self._filters.annotations(self._seccomp)
        if annotations:
            document["annotations"] = {**annotations, **self._config.annotations}
        if secret_env or values is not None:
            hidden = Path(memoryfiles.DIRECTORY, "config.json")
            write_private(directory / hidden, msgspec.json.encode(document))
            (directory / "config.json").symlink_to(hidden)
        else:
            self._directory.write("config.json", msgspec.json.encode(document))

    def hand_over_streams(self, pid: int) -> None:
        """Let the user of the created process open its streams, as in `echo > /dev/stdout`.

        crun does that itself; runc only if the node's root may still do it in the container.
        """
        own = self._config.user_namespace
        if own is not None:
            uid = owner_on_node(self._identity.uid, own.first_id)
            userns.hand_over_streams(pid, uid, owner_on_node(self._identity.gid, own.first_id))

    def learn(self) -> None:
        """Cache the seccomp filter that the runtime has compiled for this container."""
        self._filters.learn(self._seccomp, self._directory.state_directory)

    def _write_files(self) -> None:
        for name, text in network_texts(self._config, self._facts).items():
            # All users of the container have to read these files, whatever the daemon's umask is.
            path = self._directory.path / name
            path.write_text(text)
            path.chmod(0o644)


def network_texts(config: ContainerConfig, facts: HostFacts) -> dict[str, str]:
    """Return the files of a container's /etc that depend on its network, by name."""
    hostname = ocispec.hostname_of(config, facts)
    # In the host's network, the container can use the host's local name server, too.
    known = host_resolv_conf() if config.netns_path else _text(_HOST_RESOLV_CONF)
    return {
        "hosts": network_files.hosts(config, hostname, _text(_HOST_HOSTS)),
        "hostname": f"{hostname}\n",
        "resolv.conf": network_files.resolv_conf(config, known, facts.defaults),
    }


def rewrite_network_files(directory: Path, config: ContainerConfig, facts: HostFacts) -> None:
    """Write the files of a running container again, except those that it has changed itself.

    Those are newer than `config.json`, which was written after them.
    """
    bundle = directory / "config.json"
    written = bundle.stat().st_mtime_ns
    for name, text in network_texts(config, facts).items():
        path = directory / name
        if path.stat().st_mtime_ns <= written:
            # The container has mounted this very file, so it cannot be replaced.
            path.write_text(text)
    os.utime(bundle)


def write_config(
    config: ContainerConfig, directory: ContainerDirectory, after_step: Callable[[str], None]
) -> None:
    """Create a container's directory with its config, or replace the config of its last run."""
    data = msgspec.json.encode(config)
    if directory.path.exists():
        directory.write("container.json", data)
        return
    making = directory.making
    making.mkdir(parents=True, exist_ok=True)
    after_step("directory")
    write_private(making / "container.json", data)
    making.rename(directory.path)
    after_step("config")


def _known(mount: ContainerMount) -> ContainerMount:
    """Return a mount that says whether it is a file."""
    if mount.type == "bind" and not Path(mount.source).is_dir():
        return msgspec.structs.replace(mount, is_file=True)
    return mount


def check_sources(config: ContainerConfig, facts: HostFacts) -> None:
    """Check that the sources of bind mounts exist, and create those that the config wants created.

    Raises:
        RuntimeFailedError: a source is missing; the message is Docker's.
    """
    if config.init and not facts.init_path:
        raise RuntimeFailedError(
            "the service requests an init process, but neither tini-static nor catatonit is "
            "installed on this node (apt-get install tini)"
        )
    if config.gpus and not facts.gpu_hook and not config.has_gpu_devices:
        raise SettingsRefusedError(
            'could not select device driver "" with capabilities: [[gpu]]: this node has no '
            "nvidia-container-runtime-hook; install nvidia-container-toolkit on nodes with GPUs"
        )
    binds.check_sources(config.mounts)
    binds.make_sources(config.mounts)
    for mount in config.mounts:
        is_passing_on = mount.type == "bind" and mount.options.bind_propagation.endswith("shared")
        if is_passing_on and not procfs.is_shared(mount.source):
            raise SettingsRefusedError(
                f"path {mount.source} is not on a shared mount, so the container's mounts would "
                "not propagate to the host: run mount --make-shared on its filesystem"
            )


def identify(config: ContainerConfig, root_fd: int) -> ProcessUser:
    """Return the user of the container's process, by the container's own files."""
    return users.resolve(
        config.user,
        config.groups,
        users.read_in_root(root_fd, "/etc/passwd"),
        users.read_in_root(root_fd, "/etc/group"),
    )


def host_resolv_conf() -> str:
    """Read the machine's resolv.conf; with systemd-resolved, the one with the real servers."""
    return hostdns.resolv_conf()


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except FileNotFoundError:
        return ""


def seccomp_of(config: ContainerConfig, facts: HostFacts) -> msgspec.Raw | None:
    """Return the container's seccomp filter; None if it is unconfined.

    Raises:
        RuntimeFailedError: the default profile is not installed.
    """
    if config.seccomp == "unconfined" or (config.is_privileged and config.seccomp == "default"):
        return None
    profile = config.seccomp_profile
    if config.seccomp == "default":
        try:
            profile = seccomp.narrowed(
                Path(seccomp.DEFAULT_PROFILE_PATH).read_bytes(),
                is_confined=config.apparmor == "default" and bool(facts.apparmor_profile),
            )
        except FileNotFoundError as error:
            raise RuntimeFailedError(
                f"the default seccomp profile {seccomp.DEFAULT_PROFILE_PATH} is missing "
                f"({seccomp.DEFAULT_PROFILE_REMEDY})"
            ) from error
    else:
        profile = seccomp.with_newer_calls_missing(profile)
    return seccomp.resolve(
        profile, ocispec.capabilities_of(config, facts), facts.architecture, facts.kernel
    )
