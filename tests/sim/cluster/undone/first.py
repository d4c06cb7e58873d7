"""Twenty fixes of the control plane, drawn at random from the history, and how to undo them today.

Each mistake is a function, a text in its source, and what replaces that text.
"""

from manager.access import places
from manager.backups import runners
from manager.backups.users import match_users
from manager.control.files.contents import set_content
from manager.control.stacks.apply import _Application
from manager.controllers.childtls import configure_trust
from manager.dispatcher.liveness.outages import Outages
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.statuses import cost
from manager.orchestrator import storing
from manager.orchestrator.replacing import slots
from manager.orchestrator.replacing.phases import _judge_restart
from manager.orchestrator.replacing.serving import outlasts_attempt
from manager.orchestrator.times import Times
from manager.orchestrator.updates import update
from manager.store.volumes.bindings import note_status
from manager.store.volumes.resolve import ServiceVolumes
from manager.store.volumes.slots import list_implied
from node.managers.managing import Managing
from nodeport.access.validation import session_address
from nodeport.certificates import CAService
from nodeport.errors import abort
from nodeport.sessions.client import _ClientSession
from pki.renewal import retry_seconds
from scheduler.equivalence import normalize_template

_IS_FOURTH_IN_8_SECONDS = """(
    len(times := [t for t in vars(self).setdefault("_at", {}).get(node_id, ()) if t > now - 8]) >= 3
    or self._at.update({node_id: [*times, now]})
)"""

FIRST_DRAW = {
    "0026f357 restart delays outlast a clock that is set": [
        (Times.end, "self.begin(begin)", "self.past(begin)"),
        (_judge_restart, "draft.times.end(old.created_at, old.not_before)", "old.not_before"),
    ],
    "2c488655 no traceback when a final status cannot be sent": [
        (abort, "except aio.InternalError", "except ()")
    ],
    "4552fa80 no slot is bound to a replaced task that is reported late": [
        (note_status, " or _has_successor_elsewhere(tx, new)", "")
    ],
    "4f051b0d another spelling of a spec replaces no task": [
        (normalize_template, "return replace(task, container=container)", "return task")
    ],
    "4f069345 a backup's services are found by name": [
        (match_users, "if not unknown:", "if True:"),
        (runners._list_runners, " | find_mount_paths(view, row).keys()", ""),
    ],
    "58b07925 a slot that is needed again waits for its removed task": [
        (slots.release, "TaskState.REMOVE and not draft.is_gone(task)", "None")
    ],
    "5d0a70ab a node's address is that of its connection": [
        (session_address, "_ip_address(peer)", "None")
    ],
    "625dfcaf changes of the CA in a row take no node down": [
        (
            DispatcherMachine._admitted,
            "self._registrations.take(node_id, now)",
            _IS_FOURTH_IN_8_SECONDS,
        ),
        (CAService.__init__, "RENEWALS_RATE", "Rate(burst=20, per_second=0.2)"),
        (retry_seconds, "RETRY_SECONDS_MIN", "5.0"),
    ],
    "636d282f no rollback to forbidden privileges": [
        (storing._with_endpoint, "refuse_disallowed(tx, service.spec, stored.spec)", "pass")
    ],
    "67221365 a store in an unknown state is opened again": [
        (Managing._watch, "self._broke(manager)", "pass")
    ],
    "69eb5fe8 a secret's rollback restores the earlier version itself": [
        (set_content, "if not number:", "if True:")
    ],
    "77779fa2 a colleague's rollback keeps unchanged services": [
        (_Application._put_service, "service_changes.completed_spec(tx, spec, former)", "spec")
    ],
    "7d7f7033 long statuses count as many": [(cost, " + characters // COST_CHARACTERS", "")],
    "7ff0dc61 the last node is held after an outage that no leader saw": [
        (Outages.judge, "wait and now < self._unseen_until", "False")
    ],
    "92473971 private CAs without key usage are accepted": [
        (configure_trust, "accept_plain_cas(context)", "pass")
    ],
    "c6532be0 a service that waits for its volumes is bound to them": [
        (ServiceVolumes.resolve, "places), found)", "places))"),
        (list_implied, " and not _has_rows(view, service, t.slot)", ""),
    ],
    "e41de81a nodes answer a new heartbeat period at once": [
        (_ClientSession._take, "self._is_beat_due.set()", "pass")
    ],
    "f0c8e26c the working version outlasts a reboot while an update waits": [
        (outlasts_attempt, "if not is_open or", "if True or"),
        (update._lacks_nodes, "if not draft.rules.is_bound_to_nodes or", "if True or"),
    ],
    "fbc2bdb1 users' tasks keep running when a dead manager is demoted": [
        (places._counts, "or (was_manager and", "or (False and")
    ],
}
