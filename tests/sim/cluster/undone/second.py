"""Twenty more fixes, in the form of `first.py` and in the order of their draw."""

from engine.routes import doctor as doctor_routes
from engine.routes.cluster import nodes as node_routes
from engine.routes.cluster import swarm as swarm_routes
from engine.routes.services import services as service_routes
from manager.allocator import ports
from manager.control import networks
from manager.control.images.access import check_owner
from manager.control.levels import raise_level
from manager.control.nodes import control
from manager.control.registry import retention
from manager.control.specs import service_changes
from manager.controllers.backups.verification import Verification
from manager.controllers.backups.work import Work
from manager.controllers.git import repository
from manager.dispatcher.liveness import outages
from manager.dispatcher.liveness.heartbeats import HeartbeatSettings
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.networking.networks import NetworkDirectory
from manager.doctor import tracing
from manager.orchestrator.placement import scheduling as step
from manager.orchestrator.reaper import reap
from manager.orchestrator.replacing.serving import needs_tentative_successor
from manager.store.tasks.completion import has_completed
from node.managers.managing import Managing
from nodeport.access import authorize
from nodeport.access.revocation import check_candidate, check_row
from raft.shell import Shell

_AS_CONFLICT = ("PreconditionError(", "__import__('proto.errors').errors.ConflictError(")
_AS_IN_USE = ("PreconditionError(", "__import__('proto.errors').errors.InUseError(")
_AS_FIRST_ATTEMPT = ("attempt_of(request).is_repeat", "False")
_LOOP_WITHOUT_RETRY = (
    "while await __import__('asyncio').sleep(LOOK_SECONDS) or await reconcile() is not DONE: pass"
)

SECOND_DRAW = {
    "40cbd011 the first failed task of a series is kept": [
        (reap, "history_limit >= _SERIES_HISTORY_MIN", "False")
    ],
    "4d1f23ed a git checkout leaves the disk's reserve": [
        (repository._measure, "check_reserve(root)", "pass")
    ],
    "3b2d6f72 long heartbeats do not slow down nodes that register again": [
        (HeartbeatSettings.registrations, "REGISTRATIONS_PER_SECOND", "0.0"),
        (
            DispatcherMachine._cluster_changed,
            "self._registrations = Allowance(heartbeats.registrations())",
            "pass",
        ),
    ],
    "beae78f7 an outage that takes one node after another is noticed": [
        (
            outages.Outages._enrol_missing,
            "sum(node.status.state is NodeState.DOWN for node in recent)",
            "0",
        )
    ],
    "9998f450 what the cluster's state forbids has the status 400": [
        (ports._check_shared, "PortTakenError(", _AS_IN_USE[1]),
        (networks.refuse_used_network, *_AS_IN_USE),
        (control.NodeControl.remove, *_AS_CONFLICT),
        (control._refuse_last_demotion, *_AS_CONFLICT),
        (service_changes._no_previous_spec, *_AS_CONFLICT),
    ],
    "ba290459 damaged backups are marked, and new ones do not rely on them": [
        (Verification._apply, "row = damage.mark_damage(row, damaged, self._now)", "return row"),
        (Verification._find_damage, "await self._repair.repair_files(key, found)", "pass"),
        (Verification.prepare_backup, "if is_unrepaired or (", "if False and ("),
        (Verification.review_backup, "if not row.verify_error:", "if True:"),
        (Work._prepare_order, "() if row.verify_error else row.entries", "row.entries"),
    ],
    "9f3a8bf7 a pass without room for another task does not crash": [
        (step._decide_freely, "if tasks and not is_carried", "if not is_carried")
    ],
    "fe9885fd managers with invalid certificates come back by themselves": [
        (Managing.sign, "self._certificate.problem()", "False")
    ],
    "0700232e a snapshot is installed again after the disk has failed": [
        (
            Shell._on_disk_fault,
            "self._backlog.clear()\n    if self._installing is not None:",
            "if False:",
        ),
        (Shell._reopen, "self._storage.snapshot_index > self._applied", "False"),
    ],
    "258622ec no traceback when a full disk delays the feature level": [
        (raise_level, "await loop.run(delay_seconds=LOOK_SECONDS)", _LOOP_WITHOUT_RETRY)
    ],
    "798d16e3 a repeated request finds what its first attempt did": [
        (service_routes.create, "attempt_of(request).object_id", "''"),
        (service_routes.update, *_AS_FIRST_ATTEMPT),
        (service_routes.remove, *_AS_FIRST_ATTEMPT),
        (node_routes.update, *_AS_FIRST_ATTEMPT),
        (node_routes.remove, *_AS_FIRST_ATTEMPT),
        (swarm_routes.update, *_AS_FIRST_ATTEMPT),
    ],
    "6f2a451b the doctor tests overlay networks only": [
        (tracing._networks_of, " and one.spec.driver == OVERLAY", ""),
        (doctor_routes.networks, " if one.spec.driver == OVERLAY", ""),
    ],
    "89ad7251 a demoted manager is refused in spite of its certificate": [
        (check_row, "if as_manager and", "if False and"),
        (check_candidate, "if node is not None and", "if False and"),
        (
            authorize._check_member,
            "view = store.view()",
            "view, knows_members = store.view(), False",
        ),
    ],
    "1fe9a6b9 a restored cluster waits for no former node": [
        (control.forget_states, "in tx.nodes:", "in ():"),
        (outages._is_unannounced, " or node.status.state is NodeState.UNKNOWN", ""),
    ],
    "86004f45 nested manifests are released at once": [
        (retention._remove, "row.digest, 0.0)", "row.digest)")
    ],
    "12680e57 a manager that was held up takes nobody for dead": [
        (DispatcherMachine._excuse, "self._note_manager_delay(LEADER, late_seconds, now)", "pass")
    ],
    "4327817f a version that is lost once within its monitoring time is kept": [
        (needs_tentative_successor, "started and not has_crashed_again(started[-1])", "False")
    ],
    "e23f1f16 only its owner builds or tags a name below a user or organization": [
        (check_owner, "if access.is_admin or", "if True or")
    ],
    "32d4d305 a task whose spec is deleted in the same batch is skipped": [
        (NetworkDirectory._record, " or (bool(row.networks) and not has_spec)", "")
    ],
    "4a458414 nobody waits for a global job's task on a lost node": [
        (has_completed, " if is_wanted(task) or is_ended_by_itself(task)", "")
    ],
}
