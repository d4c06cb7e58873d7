"""For each test of a safety rule, the mistakes that it must find.

A mistake is a function, a text in its source, and what replaces each occurrence of that text.
"""

from raft.core.log import Log
from raft.core.membership import changed, force_new_cluster
from raft.core.node import Core
from raft.core.progress import PeerProgress
from raft.core.quorum import majority, reached_by_majority, vote_outcome
from raft.core.state import CoreState

MISTAKES = {
    # test_elections.py
    "test_vote_needs_an_up_to_date_log": [
        (Core._on_vote, "self._is_up_to_date(message)", "True"),
        (Core._is_up_to_date, "return", "return getattr(message, 'is_forced', False) or"),
        (Log.is_up_to_date, "last_term == own and", ""),
        (Log.is_up_to_date, "self.last", "self.commit"),
    ],
    "test_forced_vote_overrides_only_the_leaders_protection": [
        (Core._on_vote, "is_free and", "is_free and message.is_forced or is_free and")
    ],
    "test_vote_compares_entries_that_are_still_being_stored": [
        (Log.is_up_to_date, "self.last", "self.durable")
    ],
    "test_member_votes_for_one_candidate_per_term": [
        (Core._on_vote, "self.vote = message.sender", "pass"),
        (Core._on_vote, "is_free =", "is_free = message.is_forced or"),
    ],
    "test_candidate_that_lost_does_not_vote_again": [
        (Core._become_follower, "term > self.term", "True"),
        (Core._stand, "self.vote = self.id", "self.vote = NOBODY"),
    ],
    "test_no_vote_in_a_term_whose_leader_is_known": [
        (Core._may_vote, "and self.leader == NOBODY", "")
    ],
    "test_no_vote_for_an_older_term": [
        (Core._takes_older, "case PreVote()", "case Vote() | PreVote()")
    ],
    "test_election_needs_a_majority_of_distinct_voters": [
        (majority, "voters // 2 + 1", "(voters + 1) // 2"),
        (vote_outcome, "granted >=", "sum(votes.values()) >="),
        (Core._on_vote_reply, "message.is_granted", "True"),
    ],
    "test_votes_of_an_earlier_election_do_not_count": [
        (Core._stand, "self._votes = {}", "self._votes = self._votes if is_forced else {}"),
        (Core._takes_older, "case PreVote()", "case VoteReply() | PreVote()"),
    ],
    "test_leader_steps_down_for_a_newer_term": [
        (Core._adopt_term, "and message.sender not in self._peers", "")
    ],
    "test_leader_steps_down_without_a_majority": [
        (Core._has_majority, "self._voting_peers", "self._peers.values()")
    ],
    "test_pre_vote_needs_an_up_to_date_log": [
        (Core._on_pre_vote, "and self._is_up_to_date(message)", "")
    ],
    "test_pre_vote_changes_no_term_or_vote": [
        (Core._adopt_term, "case PreVote()", "case None"),
        (Core._start_election, "self._tally()", "self._stand(is_forced=False)"),
    ],
    "test_pre_vote_is_not_counted_as_a_vote": [
        (Core._on_pre_vote_reply, "self.role is Role.PRE_CANDIDATE and", ""),
        (Core._stand, "self._votes = {}", "del self._votes[self.id]"),
    ],
    "test_pre_candidate_ignores_replies_to_earlier_requests": [
        (Core._on_pre_vote_reply, "and message.asked == self.term + 1", ""),
        (Core._on_vote_reply, "self.role is Role.CANDIDATE", "True"),
    ],
    "test_only_a_transfer_forces_an_election": [
        (Core._tally, "is_forced=False", "is_forced=True"),
        (Core._stand, "self.log.last_term", "self.term"),
    ],
    "test_transfer_of_an_older_term_is_ignored": [
        (Core._takes_older, "case PreVote()", "case TimeoutNow() | PreVote()")
    ],
    "test_transfer_waits_until_the_successor_has_all_entries": [
        (Core._hand_over_if_ready, "self.log.last", "self.log.commit"),
        (Core.propose, "self._transferee != NOBODY", "False"),
    ],
    "test_leadership_is_not_transferred_to_a_learner": [
        (Core.transfer_leader, "or not progress.is_voter", "")
    ],
    # test_replication.py
    "test_append_needs_a_matching_previous_entry": [
        (Log.merge, "!= previous_term", "< previous_term"),
        (Log.merge, "!= previous_term", "!= previous_term and entries.data"),
    ],
    "test_conflict_replaces_the_rest_of_the_log": [(Log._first_difference, "!= term", "< 0")],
    "test_conflict_is_found_after_matching_entries": [
        (Log._first_difference, "if is_last", "if True")
    ],
    "test_late_append_removes_nothing": [
        (Log.merge, "self._first_difference(entries, last)", "entries.first")
    ],
    "test_committed_entry_is_never_replaced": [
        (Log.cut, "index <= self.commit", "index < self.commit")
    ],
    "test_leader_of_an_older_term_is_rejected": [
        (Core._takes_older, "case PreVote()", "case Append() | PreVote()"),
        (Core._takes_older, "case PreVote()", "case Heartbeat() | PreVote()"),
        (Core._takes_older, "case PreVote()", "case Install() | PreVote()"),
    ],
    "test_follower_acknowledges_and_commits_only_matched_entries": [
        (Core._on_append, "message.commit, last", "message.commit, log.last"),
        (Core._on_append, "self.term, last", "self.term, log.last"),
    ],
    "test_heartbeat_commits_only_matched_entries": [
        (Core._send_heartbeats, "min(progress.match, commit)", "commit"),
        (Core._replicate_to, "min(log.commit, progress.match)", "log.commit"),
    ],
    "test_commit_needs_a_majority_of_distinct_voters": [
        (reached_by_majority, "(len(values) - 1)", "len(values)"),
        (Core._advance_commit, "self._voting_peers", "self._peers.values()"),
        (Core._advance_commit, "progress.match", "progress.next - 1"),
    ],
    "test_older_entries_commit_only_with_one_of_the_leaders_term": [
        (Core._may_commit, "self._term_start", "self._term_start - 1")
    ],
    "test_stale_or_rejecting_reply_commits_nothing": [
        (Core._takes_older, "case PreVote()", "case AppendReply() | PreVote()"),
        (Core._on_append_reply, "message.is_rejected", "False"),
    ],
    "test_reelected_leader_forgets_what_its_peers_had": [
        (
            Core._begin_without_peers,
            "self._peers = {}",
            "self._peers = vars(self).get('_peers', {})",
        )
    ],
    "test_committed_entries_are_applied_once_and_in_order": [
        (Log.commit_to, "max(self.commit, index)", "index"),
        (Log.take_committed, "min(self.commit, self.durable)", "self.durable"),
    ],
    "test_member_that_lost_acknowledged_entries_stops": [
        (Core._on_heartbeat, "message.commit", "min(message.commit, self.log.last)")
    ],
    # test_membership.py
    "test_one_change_at_a_time": [(Core.propose_change, "or self._pending_refusal()", "")],
    "test_change_waits_for_a_commit_in_the_leaders_term": [
        (Core._own_term_refusal, "self._term_start", "self._term_start - 1")
    ],
    "test_change_is_committed_by_the_new_majority": [
        (Core.propose_change, "self._membership_changed()", "pass"),
        (Core._advance_commit, "self._is_voter", "True"),
    ],
    "test_follower_uses_a_change_while_it_is_in_the_log": [
        (
            Core._on_append,
            "log.membership is not self._membership",
            "log.membership_index <= log.commit",
        ),
        (Core._on_append, "log.membership is not self._membership", "message.entries.changes"),
    ],
    "test_new_member_has_no_vote": [
        (changed, "change.member_id, False", "change.member_id, True"),
        (Core.propose_change, "or self._lag_refusal(change)", ""),
    ],
    "test_learner_starts_no_election": [
        (Core._can_stand, "and self.id in log.membership_before.voters", "")
    ],
    "test_removed_voter_campaigns_only_until_its_removal_commits": [
        (Core._can_stand, "> log.commit", ">= log.commit"),
        (Core._tally, "self._voters", "{self.id, *self._voters}"),
    ],
    "test_leader_steps_down_when_its_removal_commits": [
        (Core._commit_moved, "self._give_way()", "pass"),
        (Core._give_way, "progress.is_voter and", ""),
    ],
    "test_removed_id_is_neither_heard_nor_reused": [
        (Core.step, "message.sender in self._removed", "False"),
        (changed, "or change.member_id in membership.removed", ""),
    ],
    "test_change_must_leave_a_reachable_majority": [
        (Core.propose_change, "quorum_refusal(after", "quorum_refusal(self._membership")
    ],
    "test_forced_cluster_takes_a_new_term_and_removes_the_others": [
        (force_new_cluster, "hard_state.term + 1", "hard_state.term"),
        (force_new_cluster, "membership, gone", "membership, ()"),
    ],
    # test_snapshots.py
    "test_snapshot_replaces_a_conflicting_log_and_its_membership": [
        (Core._is_snapshot_in_log, "== snapshot.term", ">= 0"),
        (Core._restore, "self._membership_changed()", "pass"),
    ],
    "test_matching_snapshot_keeps_later_entries": [
        (Core._on_install, "self._is_snapshot_in_log(snapshot)", "False"),
        (Core._on_install, "self.term, index", "self.term, log.last"),
    ],
    "test_message_from_before_the_snapshot_changes_nothing": [
        (Core._on_install, "snapshot.index <= log.commit", "False"),
        (Core._on_append, "self.term, log.commit", "self.term, log.last"),
    ],
    "test_snapshot_has_the_term_and_membership_of_its_index": [
        (Core.describe_snapshot, "membership_at(index)", "membership"),
        (Core.describe_snapshot, "index, term", "index, self.term"),
    ],
    "test_snapshot_covers_only_committed_and_applied_entries": [
        (Core.describe_snapshot, "or index > self.log.commit", ""),
        (Log.compact, "> self.delivered", "> self.commit"),
    ],
    "test_compaction_keeps_the_terms_and_positions_of_later_entries": [
        (Log.compact, "start + 1", "start + 2"),
        (Log.cut, "index - self.start", "index"),
    ],
    "test_compacted_entries_count_in_a_vote": [(Log.is_up_to_date, "self.last", "len(self._data)")],
    "test_sent_snapshot_is_no_acknowledgement": [
        (PeerProgress.snapshot_done, "self.to_probe()", "self.match = index; self.to_probe()")
    ],
    # test_reads.py
    "test_read_needs_a_majority_of_distinct_voters": [
        (Core._confirm_rounds, "self._voting_peers", "self._peers.values()"),
        (Core._takes_older, "case PreVote()", "case HeartbeatReply() | PreVote()"),
    ],
    "test_read_needs_a_round_that_was_sent_after_it": [
        (Core._read, "self._round + 1", "self._round"),
        (Core._on_heartbeat_reply, "= message.round", "= self._round + 1"),
    ],
    "test_read_waits_for_a_commit_in_the_leaders_term": [
        (Core._read, "self.log.commit < self._term_start", "False"),
        (Core._read, "< self._term_start", "< self._term_start and not self._has_lease()"),
    ],
    "test_first_commit_does_not_confirm_a_read": [
        (Core._answer_early_reads, "self._read(read)", "self._release(read, self.log.commit)")
    ],
    "test_deposed_leader_fails_its_reads": [(Core._become_follower, "+ self._reads_early", "")],
    "test_followers_read_is_confirmed_like_the_leaders": [
        (Core._read, "self._has_lease()", "self._has_lease() or read.origin")
    ],
    "test_follower_reads_at_the_index_that_this_run_was_given": [
        (Core._on_read_reply, "message.life == self._life", "True"),
        (Core._on_read_reply, "message.index", "self.log.commit"),
    ],
    "test_leases_are_off_by_default": [(Core._has_lease, "self.config.has_lease_reads", "True")],
    "test_lease_lasts_a_fixed_time_from_the_sending": [
        (Core._confirm_rounds, "clocks.popleft()[1]", "max(clocks.popleft()[1], self.clock)"),
        (Core._confirm_rounds, "self.config.lease_ticks", "self.timeout.ticks - 3"),
    ],
    "test_transfer_ends_leases_for_the_term": [
        (Core._has_lease, "self._has_handed_over", "self._transferee")
    ],
    "test_leader_without_a_vote_needs_a_majority_of_the_others": [
        (Core._has_lease, "not self._is_voter", "False"),
        (Core._confirm_rounds, "self._is_voter", "True"),
    ],
    "test_voter_protects_the_lease_for_an_election_timeout": [
        (Core._hear, "self.timeout.ticks", "self.timeout.ticks - 1"),
        (CoreState.__init__, "self.term > _BOOTSTRAP_TERM", "False"),
        (Core._on_vote, "and self._may_help(message)", ""),
        (Core._on_pre_vote, "and self._may_help(message)", ""),
        (Core.ended, "or self.config.has_lease_reads", ""),
    ],
    "test_leader_helps_no_candidate": [(Core._is_protected, "self.role is Role.LEADER or", "")],
    "test_paused_leader_loses_its_lease": [
        (Core.ticks_to_pass, "self.role is Role.LEADER", "False")
    ],
    # test_durability.py
    "test_reply_waits_for_the_disk": [
        (Core._on_vote, "self._promise", "self._messages.append"),
        (
            Core._on_append,
            "self._promise",
            "(self._promise if log.emitted < log.last else self._messages.append)",
        ),
        (Core._on_install, "self._promise", "self._messages.append"),
        (Core._answer_round, "self._durable_term", "self._emitted_term"),
        (Core.ready, "or self.term != self._emitted_term", ""),
    ],
    "test_append_covered_by_an_unstored_snapshot_waits_for_the_disk": [
        (Core._on_append, "self._promise", "self._messages.append")
    ],
    "test_snapshot_of_the_stored_term_is_tracked_until_it_is_durable": [
        (Core.ready, "or install is not None", ""),
        (Log.reset, "self.durable = 0", "self.durable = self.last"),
    ],
    "test_vote_survives_a_restart": [
        (Core.ready, "or self.vote != self._emitted_vote", ""),
        (CoreState.__init__, "hard_state.vote", "NOBODY"),
    ],
    "test_vote_requests_wait_for_the_disk": [
        (Core._stand, "self._promise", "self._messages.append")
    ],
    "test_own_vote_counts_when_it_is_durable": [
        (Core._count_own_vote, "self._durable_term", "self._emitted_term")
    ],
    "test_leaders_copy_counts_when_it_is_durable": [
        (Core._advance_commit, "log.durable", "log.emitted"),
        (Core.persisted, "mark.last", "self.log.emitted"),
    ],
    "test_entry_is_applied_when_it_is_durable": [
        (Log.take_committed, "min(self.commit, self.durable)", "self.commit"),
        (Log.cut, "min(self.durable, self.last)", "self.durable"),
        (Core._cap_marks, "index - 1", "index"),
    ],
    "test_writes_before_a_snapshot_do_not_make_it_durable": [
        (Core._restore, "mark.last = 0", "pass"),
        (Log.reset, "self.durable = 0", "pass"),
    ],
    "test_crash_between_hard_state_and_entries_commits_no_old_entry": [
        (Core._commit_to_store, "entries.first - 1", "entries.first"),
        (Log.__init__, "min(commit, self.last)", "self.last"),
    ],
}
