"""Carries out the instructions of `Lifecycle`, each with the part of the node that it concerns."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, assert_never

import msgspec

from disk.files import Files, disk_error, sync_directory
from disk.replace import replace_file
from node.connection.certificate import NodeCertificate
from node.connection.joining import ask_to_join, reach, withdraw
from node.connection.link import LeaderLink
from node.host.machine import Machine, machine_addresses
from node.managers.founding import new_cluster, settle_forced
from node.managers.managing import Managing
from node.managers.protection import PortProtection
from node.settings.config import DaemonConfig
from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.statemachine.moving import has_moved, locate
from node.stored.copies import refuse_copy
from node.stored.identity import Identity, remove_identity, write_identity
from node.workloads.containers import Containers
from pki.credentials import NodeCredentials
from pki.identity import Credentials
from proto.clock import Clock
from proto.errors import UnavailableError
from proto.system.paths import path_exists
from worker.files import tree

if TYPE_CHECKING:
    from node.managers.manager import Manager


class Steps:
    """Carries out instructions."""

    def __init__(
        self,
        config: DaemonConfig,
        machine: Machine,
        life: Lifecycle,
        *,
        containers: Containers,
        certificate: NodeCertificate,
        link: LeaderLink,
        managing: Managing,
        protection: PortProtection,
        default_address: Callable[[], str],
        clock: Clock,
        files: Files | None,
    ) -> None:
        """Use these parts; `life` is only read."""
        self._config = config
        self._machine = machine
        self._life = life
        self._containers = containers
        self._certificate = certificate
        self._link = link
        self._managing = managing
        self._protection = protection
        self._default_address = default_address
        self._clock = clock
        self._files = files

    @property
    def _me(self) -> Identity:
        assert self._life.identity is not None
        return self._life.identity

    @property
    def _manager(self) -> Manager:
        assert self._managing.manager is not None
        return self._managing.manager

    @property
    def _has_network(self) -> bool:
        return self._managing.serve_tls is not None

    @property
    def can_follow(self) -> bool:
        """Whether this node can use another manager: it has a certificate and knows a manager."""
        return self._certificate.credentials is not None and bool(self._link.remotes.peers())

    async def carry_out(self, instruction: on.Instruction) -> on.Event | None:
        """Carry out one instruction; return the event with its result, if it has one.

        Raises:
            SwarmError: the instruction failed.
        """
        try:
            return await self._dispatch(instruction)
        except OSError as error:
            # An unreadable key or snapshot must not end the daemon, which also runs the tasks.
            place = error.filename or self._config.state_dir
            raise UnavailableError(f"cannot use {place}: {error.strerror or error}") from error

    async def _dispatch(self, instruction: on.Instruction) -> on.Event | None:  # noqa: C901, PLR0911, PLR0912, PLR0915 -- a table
        match instruction:
            case on.WriteIdentity(identity=identity):
                write_identity(self._config.identity_file, identity)
                return on.IdentityWritten(identity=identity)
            case on.RemoveIdentity():
                remove_identity(self._config.identity_file)
            case on.MarkFounding():
                _mark_founding(self._config)
            case on.UnmarkFounding():
                _unmark_founding(self._config)
            case on.ClearRemains():
                self._managing.forget_key()
                _clear_remains(self._config, self._files)
            case on.ClearLog():
                self._managing.forget_key()
                _clear_log(self._config)
            case on.RememberManagers(peers=peers):
                self._link.remember(peers)
            case on.RememberMembers(admission=admission):
                self._link.remember_members(admission.members)
            case on.RecallManagers():
                self._link.recall()
            case on.StartAgent(identity=identity):
                self._containers.start(identity)
            case on.AdoptContainers(identity=identity):
                self._containers.adopt(identity)
            case on.RemoveContainers():
                await self._containers.remove()
            case on.SaveCertificate(credentials=credentials):
                await self._certificate.use(lambda: self._save(credentials))
                self._protection.start()
            case on.OpenCertificate():
                await self._certificate.use(self._managing.open_credentials)
                self._protection.start()
            case on.SealKey():
                await self._certificate.seal(self._managing.tls_key)
            case on.UnsealKey():
                await self._certificate.seal(None)
            case on.RenewCertificate(is_manager=is_manager):
                await self._certificate.renew(is_manager=is_manager)
            case on.HurryRenewal():
                self._certificate.hurry()
            case on.DropCertificate():
                await self._certificate.drop()
                await self._protection.stop()
            case on.RemoveRules():
                await self._protection.remove()
            case on.FollowLeader():
                self._link.follow()
            case on.StopFollowing(is_goodbye=is_goodbye):
                await self._link.stop(is_goodbye=is_goodbye)
            case on.AskToJoin(request=request, machine=machine):
                return await ask_to_join(
                    request,
                    machine,
                    hostname=self._machine.hostname,
                    can_encrypt=bool(self._machine.tunnel_report().key),
                    now=self._clock.wall(),
                )
            case on.ReachManagers(peers=peers):
                await reach(peers)
            case on.WithdrawNode(letter=letter):
                await withdraw(letter)
            case on.AskToBeAdmitted():
                return on.Admitted(admission=await self._link.ask_to_be_admitted(self._me))
            case on.LeaveGroup():
                await self._managing.leave_group()
            case on.CreateCluster():
                return await self._create(instruction)
            case on.CreateMember(admission=admission):
                await self._managing.join(self._me, admission)
            case on.OpenLog(key=key):
                await self._managing.open(self._me, key)
                return on.LogOpened()
            case on.ForceLog():
                await self._managing.force(self._me)
            case on.FindAddress():
                return on.AddressFound(moved=self._find_address())
            case on.RefuseCopy():
                if self._has_network and has_moved(self._me, machine_addresses()):
                    await refuse_copy(self._me, self._certificate.source())
            case on.Serve():
                manager = await self._managing.serve(self._me)
                return on.Serving(is_alone=manager.is_alone, is_expelled=self._managing.is_expelled)
            case on.ServeLocked():
                await self._managing.serve_locked(self._me)
            case on.ForgetOthers():
                await self._manager.forget_others()
            case on.SettleForced(request=init):
                await settle_forced(self._manager, self._me, init)
            case on.StopManager():
                await self._managing.stop()
            case on.RefuseRequest(error=error):
                raise error
            case _:
                assert_never(instruction)
        return None

    def _find_address(self) -> Identity | None:
        """Return the identity if it has moved. New anchors wait, since the disk may be full."""
        if not self._has_network:
            return None
        found = locate(self._me, machine_addresses(), self._default_address())
        return None if found.advertise_addr == self._me.advertise_addr else found

    async def _create(self, instruction: on.CreateCluster) -> on.ClusterCreated:
        addresses = instruction.addresses
        founding = await self._managing.create(
            new_cluster(
                instruction.request,
                addresses.advertise_addr,
                self._machine,
                self._config.instance.data_path_port,
            )
        )
        return on.ClusterCreated(
            identity=Identity(
                node_id=founding.node_id,
                cluster_id=founding.cluster_id,
                role="manager",
                **msgspec.structs.asdict(addresses),
            ),
            credentials=Credentials(
                certificate_pem=founding.certificate_pem,
                key_pem=founding.key_pem,
                roots_pem=founding.roots_pem,
            ),
        )

    def _save(self, credentials: Credentials) -> NodeCredentials:
        return NodeCredentials.save_new(
            self._config.certificates_dir,
            certificate_pem=credentials.certificate_pem,
            key_pem=credentials.key_pem,
            roots_pem=credentials.roots_pem,
            kek=self._managing.tls_key,
            files=self._files,
        )


def _mark_founding(config: DaemonConfig) -> None:
    """Create the mark of an init or a restore; it is durable on return.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        replace_file(config.founding_file, b"")
    except OSError as error:
        raise disk_error(config.founding_file, error) from error


def _unmark_founding(config: DaemonConfig) -> None:
    """Remove the mark of an init or a restore durably, if there is one.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        if path_exists(config.founding_file):
            config.founding_file.unlink()
            sync_directory(config.state_dir)
    except OSError as error:
        raise disk_error(config.founding_file, error) from error


def _clear_log(config: DaemonConfig) -> None:
    """Remove the manager's log and keys.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        tree.remove(config.raft_dir)
    except OSError as error:
        raise disk_error(config.raft_dir, error) from error


def _clear_remains(config: DaemonConfig, files: Files | None) -> None:
    """Remove all files of the membership but the identity. Volumes and images stay.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    _clear_log(config)
    NodeCredentials.remove(config.certificates_dir, files=files)
    try:
        config.managers_file.unlink(missing_ok=True)
    except OSError as error:
        raise disk_error(config.managers_file, error) from error
    _unmark_founding(config)
