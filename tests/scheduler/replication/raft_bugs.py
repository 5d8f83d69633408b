"""Planted bugs in Raft's safety, which the search of all states must find."""

from functools import partial

from msgspec.structs import replace

from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.replication.admission import GuardianAdmission, is_forming
from meshd.scheduler.replication.leader import FollowerProgress, LeaderState
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.register import Register
from meshd.scheduler.replication.state import HardState, PartialState, RaftOutput
from protocols.guard import TERM_MAX, AppendReply, AppendRows
from tests.mutants.acceptance import blank_guardian_votes
from tests.mutants.registry import planted
from tests.mutants.replication import minority_commits
from tests.scheduler.replication.raft_member import SEALED_KEY


def old_rule(original):
    """Admit by a weaker rule: a leader lists a member without a record as absent."""

    def on_message(self, source, message, now):
        if isinstance(message, AppendReply):
            message = replace(message, applicant=None)
        elif isinstance(message, AppendRows) and message.term >= self.hard_state.term:
            is_voter = self.me in (*message.members, *message.before)
            is_counted = is_voter and self.me not in (message.absent or ())
            if is_counted and self.hard_state.acknowledged is None:
                self._follow(source, message.term, now)
                return RaftOutput(messages=[(source, self._append_reply())])
            message = replace(message, admits=self.config.incarnation)
        return original(self, source, message, now)

    return on_message


def late_reply_admits(original):
    def on_reply(self, node, progress, reply, state):
        applicant = progress.applicant
        original(self, node, progress, reply, state)
        progress.applicant = progress.applicant or applicant

    return on_reply


def admission_without_proof(original):
    return lambda self, waiting, followers, state: True


def forming_group_admits_anyone(original):
    def is_proved(self, waiting, followers, state):
        return is_forming(state) or original(self, waiting, followers, state)

    return is_proved


def incarnation_repeats(original):
    return lambda self, job: 1


def provisional_copy_counts(original):
    return lambda self, version: self.matched == version


def stale_candidate_wins(original):
    def on_request(self, source, request, output, now):
        original(self, source, replace(request, held_term=TERM_MAX), output, now)

    return on_request


def two_votes_in_a_term(original):
    def on_request(self, source, request, output, now):
        if request.term == self.hard_state.term and not self.is_leader:
            self.hard_state = replace(self.hard_state, term=request.term - 1)
        original(self, source, request, output, now)

    return on_request


def vote_is_not_stored(original):
    def on_request(self, source, request, output, now):
        original(self, source, request, output, now)
        output.rows.pop(HEAD_KEY, None)

    return on_request


def old_members_are_ignored(original):
    return lambda self, nodes: original(replace(self, before=()), nodes)


def first_part_is_enough(original):
    return lambda self, identity, part, parts, rows: original(self, identity, part, 1, rows)


def blob_is_not_awaited(original):
    return lambda self, source, append, rows, blobs: False


def uncommitted_register_is_read(original):
    def write(self, rows, output, now):
        original(self, rows, output, now)
        self._note_commit(self.hard_state.held.version)

    return write


def replacement_is_not_sent(original):
    def on_written(self, rows, version):
        original(self, {key: rows[key] for key in rows if key not in self.changed}, version)

    return on_written


def reused_slot_is_not_sent(original):
    def on_written(self, rows, version):
        skipped = {SEALED_KEY} & self.changed.keys()
        original(self, {key: rows[key] for key in rows if key not in skipped}, version)

    return on_written


def first_blob_is_enough(original):
    return lambda self, source, append, rows, blobs: original(self, source, append, rows, blobs[:1])


def any_state_counts_as_inherited(original):
    def append_messages(self, job, node, state, rows):
        if 0 < self.followers[node].matched.term < state.term:
            self.inherited = self.followers[node].matched
        return original(self, job, node, state, rows)

    return append_messages


BUGS = {
    make.__name__: partial(planted, owner, name, make)
    for owner, name, make in (
        (RaftNode, "on_message", old_rule),
        (GuardianAdmission, "on_reply", late_reply_admits),
        (GuardianAdmission, "_is_proved", admission_without_proof),
        (GuardianAdmission, "_is_proved", forming_group_admits_anyone),
        (GuardianMemory, "incarnation_for", incarnation_repeats),
        (GuardianMemory, "proves_absence", blank_guardian_votes),
        (FollowerProgress, "holds", provisional_copy_counts),
        (RaftNode, "_on_vote_request", stale_candidate_wins),
        (RaftNode, "_on_vote_request", two_votes_in_a_term),
        (RaftNode, "_on_vote_request", vote_is_not_stored),
        (HardState, "is_majority", minority_commits),
        (HardState, "is_majority", old_members_are_ignored),
        (PartialState, "add", first_part_is_enough),
        (Register, "defer", blob_is_not_awaited),
        (RaftNode, "_write", uncommitted_register_is_read),
        (LeaderState, "on_written", replacement_is_not_sent),
        (LeaderState, "on_written", reused_slot_is_not_sent),
        (Register, "defer", first_blob_is_enough),
        (LeaderState, "append_messages", any_state_counts_as_inherited),
    )
}
"""A function that returns a context in which the bug is planted, by the name of each bug."""
