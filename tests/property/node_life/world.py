"""A pretended machine that carries out what a node's life decides: its disk, memory and cluster.

Each instruction asserts what it needs, changes what it changes, and may fail before that. The disk
is looked at after each instruction, since the daemon may be killed there.
"""

import copy

import msgspec

from engine.interfaces.backend import InitRequest, JoinRequest
from node.host.addresses import InterfaceAddress
from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.statemachine.states import State
from node.stored.identity import Identity
from nodeport.admission import Admission
from pki.identity import Credentials
from pki.kek import Kek
from proto.errors import LockedError, UnavailableError
from proto.ids import ClusterID, NodeID
from proto.sessions.managers import ManagerPeer
from raft.core import NOBODY

MACHINE = (InterfaceAddress("eth0", "10.0.0.5"),)
WORKER = Identity(
    node_id=NodeID("n1"),
    cluster_id=ClusterID("c1"),
    role="worker",
    advertise_addr="10.0.0.5:2377",
    listen_addr="0.0.0.0:2377",
    is_own_address=True,
)
MANAGER = msgspec.structs.replace(WORKER, role="manager")
PEERS = (ManagerPeer(NodeID("n2"), "10.0.0.6:2378"),)
CREDENTIALS = Credentials(certificate_pem=b"", key_pem=b"", roots_pem=b"")
KEY = Kek(bytes(32))

INIT = on.InitRequested(request=InitRequest(), machine=MACHINE)
FORCE = on.InitRequested(request=InitRequest(force_new_cluster=True), machine=MACHINE)
JOIN = on.JoinRequested(request=JoinRequest(), machine=MACHINE)
UNLOCK = on.UnlockRequested(key=KEY)
NO_KEY = on.UnlockRequested(key=None)  # what was typed is no key at all
LEAVE = on.LeaveRequested(is_forced=True, is_alone=False)
REQUESTS = (INIT, FORCE, JOIN, UNLOCK, NO_KEY, LEAVE, on.LeaveRequested(is_forced=False))

FAILURE = UnavailableError("it failed")


class World:
    """One machine, the life of its node, and the cluster around it.

    Attributes:
        life: the node's; a new one after a crash.
        is_let_in_as_manager: what a token is worth.
        member_id: what the group knows this node as.
        is_locked: whether the log's keys need a key from outside.
        new_host: the machine's address if it has another one now.
        refusals: what users were told.
    """

    def __init__(self):
        """Begin with an empty disk."""
        self.life = Lifecycle()
        self.now = 0.0
        # On the disk, and what outlives the daemon.
        self.identity = None
        self.log = None
        self.is_marked = False
        self.certificate = None
        self.containers = False
        self.rules = False
        # In memory.
        self.open_log = None
        self.is_serving = self.has_agent = self.has_client = self.has_certificate = False
        # Around it.
        self.is_let_in_as_manager = False
        self.is_known = False
        self.member_id = 7
        self.is_locked = False
        self.is_alone = True
        self.is_expelled = False
        self.new_host = ""
        self.refusals = []

    # --- the daemon ---

    def drive(
        self,
        event,
        *,
        fails=lambda _instruction: False,
        crashes=lambda _done: False,
        hears=lambda _done: None,
    ):
        """Handle an event to its end; return False if the daemon was killed meanwhile.

        Args:
            event: what happens.
            fails: tells whether an instruction fails, or with which error.
            crashes: tells whether the daemon is killed now, given what it did since the event.
            hears: returns the role that the leader wants from now on, or None; likewise.
        """
        done = []
        instructions = self.life.handle(event, self.now)
        while instructions:
            if isinstance(instructions[0], on.RefuseRequest):
                self.refusals.append(instructions[0].error)
                assert len(instructions) == 1
                return True
            outcome = on.Done()
            for place, instruction in enumerate(instructions):
                failure = fails(instruction)
                try:
                    if failure:
                        raise failure if isinstance(failure, BaseException) else FAILURE
                    outcome = self.carry_out(instruction)
                except (UnavailableError, LockedError) as error:
                    outcome = on.Failed(error=error, can_follow=self.has_certificate)
                    break
                assert outcome is None or place == len(instructions) - 1, instruction
                done.append(instruction)
                self.check_disk()
                if (self.has_client or self.is_serving) and (role := hears(done)) is not None:
                    self.hear(role)
                if crashes(done):
                    self.crash()
                    return False
            instructions = self.life.handle(outcome or on.Done(), self.now)
        return True

    def crash(self):
        """Kill the daemon."""
        self.life = Lifecycle()
        self.open_log = None
        self.is_serving = self.has_agent = self.has_client = self.has_certificate = False

    def start(self, **ways):
        """Start the daemon."""
        started = on.DaemonStarted(identity=self.identity, was_founding=self.is_marked)
        return self.drive(started, **ways)

    def wait(self, **ways):
        """Let the time pass until the next attempt."""
        if self.life.due is None:
            return True
        self.now = max(self.now, self.life.due)
        return self.drive(on.AttemptDue(), **ways)

    def settle(self):
        """Let all attempts be made; nothing fails any more."""
        for _ in range(20):
            if self.life.due is None:
                return
            self.wait()
        # It asks again and again whether its operator has demoted it.
        assert self.life.state is State.FORGETFUL

    def hear(self, role, *, must_renew=False):
        """Let the leader say what it wants; what that leads to is done beside all else."""
        event = on.SessionHeard(role=role, is_expelled=self.is_expelled, must_renew=must_renew)
        for instruction in self.life.handle(event, self.now):
            assert self.carry_out(instruction) is None

    def copied(self):
        """Return a world that goes its own way from here."""
        other, life = copy.copy(self), copy.copy(self.life)
        life._attempts, life.desired = copy.copy(life._attempts), copy.copy(life.desired)
        other.life, other.refusals = life, list(self.refusals)
        return other

    # --- what must hold ---

    def check_disk(self):
        """Assert that the next start could go on from here."""
        if self.identity is None or self.identity.is_leaving:
            return
        assert self.certificate is not None
        if self.identity.role == "worker":
            assert self.certificate == "clear"
        else:
            assert self.log is not None
            assert self.certificate in {"clear", self.log}

    def check_rest(self):
        """Assert that the node is what its state says."""
        self.life.check()
        match self.life.state:
            case State.INACTIVE:
                assert not self.has_agent
                assert not self.has_client
                assert self.open_log is None
            case State.WORKER:
                assert self.has_agent
                assert self.has_client
                assert self.open_log is None
            case State.MANAGER:
                assert self.has_agent
                assert self.is_serving
            case State.LOCKED | State.BROKEN | State.PROMOTING:
                assert self.has_agent
                assert self.open_log is None
            case State.FORGETFUL | State.DEMOTING:
                assert self.has_agent
                assert self.has_client
            case State.LEAVING:
                assert self.life.error
            case _:
                raise AssertionError(f"no state to rest in: {self.life.state}")

    # --- instructions ---

    def carry_out(self, instruction):  # noqa: C901, PLR0911, PLR0912, PLR0915 -- a table
        """Do one; return the event that it leads to, or None."""
        me = self.life.identity
        match instruction:
            case on.WriteIdentity(identity=identity):
                self.identity = identity
                return on.IdentityWritten(identity=identity)
            case on.RemoveIdentity():
                self.identity = None
            case on.MarkFounding():
                assert self.log is None
                self.is_marked = True
            case on.UnmarkFounding():
                assert self.identity is not None
                self.is_marked = False
            case on.ClearRemains():
                assert self.open_log is None
                assert self.identity is None or self.identity.is_leaving
                self.log = self.certificate = None
                self.is_marked = False
            case on.ClearLog():
                assert self.open_log is None
                assert self.identity is None or self.identity.role == "worker"
                self.log = None
            case on.StartAgent():
                assert not self.has_agent
                self.has_agent = self.containers = True
            case on.AdoptContainers():
                assert not self.has_agent
                self.has_agent = True
            case on.RemoveContainers():
                assert self.identity is None or self.identity.is_leaving
                self.has_agent = self.containers = False
            case on.SaveCertificate():
                assert not self.has_certificate
                self.certificate = "clear" if self.open_log is None else self.open_log
                self.has_certificate = self.rules = True
            case on.OpenCertificate():
                assert self.certificate in {"clear", self.open_log}
                self.has_certificate = self.rules = True
            case on.SealKey():
                assert self.has_certificate
                assert self.identity.role == "manager"
                assert self.open_log is not None
                self.certificate = self.open_log
            case on.UnsealKey():
                assert self.has_certificate
                self.certificate = "clear"
            case on.RenewCertificate() | on.HurryRenewal():
                assert self.has_certificate
            case on.DropCertificate():
                self.has_certificate = False
            case on.RemoveRules():
                self.rules = False
            case on.FollowLeader():
                assert self.has_certificate
                assert me is not None
                self.has_client = True
            case on.StopFollowing():
                self.has_client = False
            case on.AskToJoin():
                self.is_known = True
                return on.LetIn(
                    identity=WORKER,
                    is_manager=self.is_let_in_as_manager,
                    credentials=CREDENTIALS,
                    peers=PEERS,
                    remote="10.0.0.6:2377",
                )
            case on.WithdrawNode(letter=letter):
                assert letter.identity == WORKER
                assert self.identity is None
                self.is_known = False
            case on.AskToBeAdmitted():
                assert self.has_certificate
                return on.Admitted(admission=Admission(self.member_id, ()))
            case on.CreateCluster(addresses=addresses):
                assert self.log is None
                self.log = self.open_log = "first"
                identity = msgspec.convert(
                    {"node_id": "n1", "cluster_id": "c1", "role": "manager"}
                    | msgspec.structs.asdict(addresses),
                    Identity,
                )
                return on.ClusterCreated(identity=identity, credentials=CREDENTIALS)
            case on.CreateMember(admission=admission):
                assert self.log is None
                assert self.open_log is None
                self.log = self.open_log = f"member {admission.member_id}"
                self.is_expelled = False
            case on.OpenLog(key=key):
                assert self.open_log is None
                assert self.log is not None
                if self.is_locked and key is None:
                    raise LockedError
                self.is_locked = False
                self.open_log = self.log
                return on.LogOpened()
            case on.ForceLog():
                assert self.open_log is None
                assert self.identity.is_forced
                self.is_alone = True
            case on.FindAddress():
                assert self.has_certificate
                host, self.new_host = self.new_host, ""
                return on.AddressFound(moved=move(me, host) if host else None)
            case on.Serve():
                assert self.open_log is not None
                assert self.has_certificate
                assert me.role == "manager"
                assert not self.is_serving
                self.is_serving = True
                return on.Serving(is_alone=self.is_alone, is_expelled=self.is_expelled)
            case on.ForgetOthers() | on.SettleForced():
                assert self.is_serving
                assert self.is_alone
            case on.StopManager():
                self.open_log, self.is_serving = None, False
            case on.RefuseCopy() | on.ReachManagers() | on.RecallManagers() | on.LeaveGroup():
                pass
            case on.RememberManagers() | on.RememberMembers() | on.ServeLocked():
                pass
            case _:
                raise AssertionError(f"not known here: {instruction}")
        return None


def move(identity, host="10.0.0.9"):
    """Return the identity with another address."""
    return msgspec.structs.replace(identity, advertise_addr=f"{host}:2377")


def broke(member_id=NOBODY):
    """Make the event of a store that broke."""
    return on.StoreBroke(reason="the disk failed", forgotten_id=member_id)
