"""Mutants of membership: joint consensus, new voters, lost disks, sender checks and bootstrap."""

from coord._consensus.raft import election, follower, leader, membership_changes, quorum, sender_check, state
from coord._consensus.raft.core import Core
from coord._consensus.raft.membership import Membership
from coord._consensus.wire import peer_codec
from coord._member import joining
from coord._member.joining import Joining
from coord._member.membership_requests import MembershipRequests
from coord._member.state import ReplicaState
from simulated.simulation.mutation import (
    bootstrap_expects_all,
    changing_members,
    cut_off_changes,
    mutant,
    quickly_changing_members,
    slow_joiners,
)
from simulated.simulation.scenarios_changes import (
    a_late_answer_of_one_that_was_removed,
    a_lost_disk_is_refused_and_then_replaced,
    a_membership_is_taken_back,
    a_removed_name_comes_back,
    all_are_replaced_one_after_the_other,
    an_old_directory_runs_on,
    an_old_directory_where_a_new_one_is_awaited,
    another_groups_leader_introduces_itself,
    not_all_are_there_to_found_a_group,
    one_slept_while_its_leader_got_another_disk,
    refused_before_its_removal_has_committed,
    refused_by_one_that_lags,
    removed_without_notice,
    replaced_while_it_runs,
    the_leader_is_removed_under_load,
    three_of_four_and_each_lacks_something,
    two_changes_asked_for_at_once,
    two_of_one_name_ask_for_one_vote,
    who_waits_to_be_taken_in_founds_nothing,
)
from simulated.simulation.scenarios_members import refused_by_one_after_the_other

_MIN = "return min(held_by_quorum(voters, value) for voters in quorums)"
_ONE_AT_A_TIME = "leading.requested_changes = {change: core.now}; requested_at = leading.heartbeat_due = core.now"
_AWAITED = " and is_awaited(core, leading, sender, incarnation, message)"
_HAS = "each.has(core.name, core.incarnation) and "

BOTH_HALVES = [
    mutant(
        "commits are counted in the new half only",
        "dissertation 4.3",
        (quorum, "held_by_all", _MIN, "return held_by_quorum(quorums[0], value)"),
        profile=cut_off_changes,
    ),
    mutant(
        "commits are counted in the old half only",
        "dissertation 4.3",
        (quorum, "held_by_all", _MIN, "return held_by_quorum(quorums[-1], value)"),
        profile=cut_off_changes,
    ),
    mutant(
        "votes are counted in the new half only",
        "dissertation 4.3",
        (quorum, "joint_result", "for voters in quorums}", "for voters in quorums[:1]}"),
        profile=cut_off_changes,
    ),
    mutant(
        "votes are counted in the old half only",
        "dissertation 4.3",
        (quorum, "joint_result", "for voters in quorums}", "for voters in quorums[-1:]}"),
        profile=cut_off_changes,
    ),
    mutant(
        "both halves are thrown together",
        "raft-rs's early joint quorums",
        (
            quorum,
            "held_by_all",
            _MIN,
            "return held_by_quorum(sorted({name for voters in quorums for name in voters}), value)",
        ),
        profile=cut_off_changes,
    ),
    mutant(
        "the old half is never left behind",
        "etcd's explicit joint consensus",
        (membership_changes, "advance", "core.append_membership(settled(membership))", "pass"),
        profile=changing_members,
    ),
    mutant(
        "a new voter is added without both halves",
        "pitfall 22, dissertation 4.3",
        (
            membership_changes,
            "promoted",
            "placeholders=placeholders, outgoing=membership.voters)",
            "placeholders=placeholders)",
        ),
        profile=quickly_changing_members,
    ),
    mutant(
        "learners are counted",
        "dissertation 4.2.1",
        (Membership, "__post_init__", "if member.voter)", "if True)"),
        profile=changing_members,
    ),
]

IN_FORCE = [
    mutant(
        "a membership takes effect only when it commits",
        "pitfall 23, etcd #7280",
        (Core, "voters", "return self.membership.voters", "return self.history.at(self.commit)[1].voters"),
        (Core, "quorums", "return self.membership.quorums", "return self.history.at(self.commit)[1].quorums"),
        profile=changing_members,
    ),
    mutant(
        "a truncated membership stays in effect",
        "pitfall 24, canonical/raft #250",
        (Core, "truncate_from", "if self.history.truncate_from(index):", "if False:"),
        scenario=a_membership_is_taken_back,
    ),
    mutant(
        "a membership that a snapshot replaced stays in effect",
        "pitfall 25, openraft #1808",
        (Core, "reset_log", "self.history.reset(meta.membership_index, meta.membership)", "pass"),
        profile=slow_joiners,
    ),
    mutant(
        "a change starts before the leader's first commit",
        "pitfall 22, Copycat #23",
        (
            membership_changes,
            "begin",
            "if not core.is_established_leader or leading.transfer_state is not None:",
            "if False:",
        ),
        (membership_changes, "begin", "if index > core.commit or membership.outgoing:", "if False:"),
        profile=cut_off_changes,
    ),
    mutant(
        "a change starts while another is in progress",
        "pitfall 22, hashicorp configurationChangeChIfStable",
        (membership_changes, "begin", "if index > core.commit or membership.outgoing:", "if False:"),
        (membership_changes, "begin", "if change.expected != index:", "if False:"),
        profile=cut_off_changes,
    ),
    mutant(
        "the next step does not wait for the last",
        "pitfall 22",
        (membership_changes, "advance", "index > core.commit or ", ""),
        profile=quickly_changing_members,
    ),
    mutant(
        "what is learned of members is written before the last change commits",
        "pitfall 22",
        (leader, "membership_to_pin", "index > core.commit or ", ""),
        profile=changing_members,
    ),
    mutant(
        "it does not matter what a change was decided on",
        "pitfall 29, dragonboat OrderedConfigChange",
        (membership_changes, "begin", "if change.expected != index:", "if False:"),
        profile=quickly_changing_members,
    ),
]

NEW_VOTERS = [
    mutant(
        "a new member votes before it has caught up",
        "pitfall 27, redisraft #125",
        (membership_changes, "_caught_up", "if progress.caught_up and ", "if "),
        profile=slow_joiners,
    ),
    mutant(
        "a catch-up round has no time limit",
        "pitfall 27",
        (
            membership_changes,
            "update_catch_up",
            "core.now - progress.round_started_at <= core.settings.election_timeout[0]",
            "True",
        ),
        (membership_changes, "update_catch_up", "progress.match >= progress.round_target", "progress.match > 0"),
        profile=slow_joiners,
    ),
    mutant(
        "a new member votes before anybody knows which disk it is",
        "pitfall 46",
        (membership_changes, "_caught_up", "and record.incarnation and is_compatible", "and is_compatible"),
        (leader, "membership_to_pin", "if known != record:", "if known != record and record.voter:"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a learner becomes a voter by itself",
        "dissertation 4.2.1",
        (
            membership_changes,
            "_caught_up",
            "if not record.promote or progress is None:",
            "if record.voter or progress is None:",
        ),
        profile=quickly_changing_members,
    ),
    mutant(
        "members wait in vain for their leader to introduce itself",
        "found here",
        (leader, "_introduce", "core.command(Introduce(name))", "pass"),
        profile=quickly_changing_members,
    ),
]

LOST_DISKS = [
    mutant(
        "a lost disk gets no placeholder",
        "pitfall 46, openraft's FAQ",
        (
            membership_changes,
            "changed_by",
            "if record.voter\n            else",
            "if False else",
        ),
        scenario=a_lost_disk_is_refused_and_then_replaced,
    ),
    mutant(
        "a placeholder is never removed",
        "found here",
        (membership_changes, "promoted", " if placeholder_name(placeholder) != name", ""),
        scenario=a_lost_disk_is_refused_and_then_replaced,
    ),
    mutant(
        "the old disk is taken for its successor",
        "pitfall 46",
        (Membership, "has", "if (self.placeholders or self.outgoing) and", "if False and"),
        (sender_check, "_expected", _AWAITED, ""),
        (state, "on_membership_changed", "core.seen.pop(name, None)", "pass"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a late message from the old disk identifies its successor",
        "found here",
        (sender_check, "is_awaited", "or core.history.names(sender, incarnation)", ""),
        (sender_check, "is_awaited", "if message.round <= newest:", "if False:"),
        scenario=a_late_answer_of_one_that_was_removed,
    ),
    mutant(
        "the first sender is taken for the added member",
        "found here",
        (sender_check, "_expected", _AWAITED, ""),
        scenario=an_old_directory_runs_on,
    ),
    mutant(
        "any responder is taken for the added member",
        "found here",
        (sender_check, "is_awaited", "if held < core.history.latest_index or ", "if "),
        (sender_check, "is_awaited", "return answers == _ANSWERS", "return True"),
        scenario=an_old_directory_where_a_new_one_is_awaited,
    ),
    mutant(
        "a replaced member waits to be taken for its successor",
        "found here",
        (state, "on_membership_committed", "(not core.belonged or _names(core.membership, core))", "True"),
        scenario=an_old_directory_where_a_new_one_is_awaited,
    ),
    mutant(
        "a leader counts what the old disk had for its successor",
        "pitfall 16, openraft cecb5de8",
        (membership_changes, "begin", "leading.progress.pop(change.name, None)", "pass"),
        (sender_check, "_expected", "if leading.progress[sender].match:", "if False:"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a vote is for a name, whichever disk that is",
        "pitfall 46",
        (election, "candidate", "return sender if is_member else placeholder_of(sender, incarnation)", "return sender"),
        scenario=two_of_one_name_ask_for_one_vote,
    ),
    mutant(
        "a member with a new disk campaigns because its name had a vote",
        "pitfall 47, openraft #2002",
        (election, "_is_voter", _HAS, ""),
        scenario=a_removed_name_comes_back,
    ),
]

WHO_IS_LISTENED_TO = [
    mutant(
        "only leaders that it knows are followed",
        "found here",
        (election, "is_ahead", "return core.role != LEADER and message.term >= core.term", "return False"),
        scenario=one_slept_while_its_leader_got_another_disk,
    ),
    mutant(
        "only candidates that it knows get its vote",
        "pitfall 12, etcd #10998",
        (election, "is_ahead", "return isinstance(message, VoteRequest) and ", "return False and "),
        scenario=three_of_four_and_each_lacks_something,
    ),
    mutant(
        "a removed member can disrupt the group",
        "pitfall 7, dissertation 4.2.3",
        (election, "is_ahead", "could_win(core, message)", "True"),
        (election, "_has_leader_contact", "if message.transfer:", "if True:"),
        scenario=removed_without_notice,
    ),
    mutant(
        "a removed member is not notified",
        "found here",
        (sender_check, "known", "if not isinstance(message, Unknown):", "if False:"),
        scenario=removed_without_notice,
    ),
    mutant(
        "a member that all others reject keeps running",
        "found here",
        (sender_check, "refused_by", "if core.belonged and all(", "if False and all("),
        scenario=removed_without_notice,
    ),
    mutant(
        "one refusal is enough to stop a member",
        "found here",
        (sender_check, "refused_by", ">= majority(len(voters))", ">= 1"),
        scenario=refused_by_one_that_lags,
    ),
    mutant(
        "a rejection based on an uncommitted membership stops a member",
        "found here",
        (
            ReplicaState,
            "_recipient_of",
            "return ANY if core.history.at(core.commit)[1].has(name, incarnation) else",
            "return",
        ),
        scenario=refused_before_its_removal_has_committed,
    ),
    mutant(
        "a rejection never expires",
        "found here",
        (follower, "follow", "core.refusing.clear()", "pass"),
        (sender_check, "refused_by", "if core.leader is not None:", "if False:"),
        scenario=refused_by_one_after_the_other,
    ),
    mutant(
        "one with a new disk stops before it can be replaced",
        "found here",
        (sender_check, "refused_by", "core.belonged and ", ""),
        scenario=a_lost_disk_is_refused_and_then_replaced,
    ),
    mutant(
        "one that was replaced follows in the name of the next",
        "found here",
        (sender_check, "_is_replaced_follower", "return awaited and ", "return False and "),
        scenario=replaced_while_it_runs,
    ),
    mutant(
        "a member that applies its own removal keeps running",
        "pitfall 28",
        (state, "on_membership_committed", "elif core.belonged:", "elif False:"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a member stops on a membership from before it joined",
        "pitfall 47",
        (state, "on_membership_committed", "elif core.belonged:", "else:"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a removed leader does not step down",
        "pitfall 28, etcd #79",
        (membership_changes, "advance", "elif core.name not in membership.voters:", "elif False:"),
        scenario=the_leader_is_removed_under_load,
    ),
    mutant(
        "a removed leader counts itself",
        "pitfall 28, dissertation 4.2.2",
        (
            leader,
            "advance_commit",
            "held_by_all(core.quorums, core.match)",
            "held_by_all([{*voters, core.name} for voters in core.quorums], core.match)",
        ),
        profile=cut_off_changes,
    ),
    mutant(
        "a removed leader leaves without handing over",
        "pitfall 28, etcd #83",
        (membership_changes, "_resign", "if leadership_transfer.begin(core, None):", "if True:"),
        scenario=the_leader_is_removed_under_load,
    ),
]

GROUPS = [
    mutant(
        "a majority bootstraps regardless of expect",
        "pitfall 50, openraft #1535",
        (election, "_result", "if len(core.election.granted) >= wanted else PENDING", "if True else PENDING"),
        scenario=not_all_are_there_to_found_a_group,
    ),
    mutant(
        "a majority bootstraps after disks were lost",
        "pitfall 50, openraft #1535",
        (election, "_result", "if len(core.election.granted) >= wanted else PENDING", "if True else PENDING"),
        profile=bootstrap_expects_all,
    ),
    mutant(
        "a joining member takes part in the bootstrap",
        "pitfall 50",
        (election, "_may_vote_for", "or core.role == LEADER or waits", "or core.role == LEADER"),
        scenario=who_waits_to_be_taken_in_founds_nothing,
    ),
    mutant(
        "a joining member acts as an initial member",
        "pitfall 50",
        (joining, "start_of", "addresses if is_bootstrapping else others(addresses, identity.name)", "addresses"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a member goes over to another group",
        "pitfall 48, openziti #576",
        (peer_codec, "_check_parties", "not receiver.group_number and sender.group_number != 0", "sender.group_number"),
        (Joining, "introduced", "if not replica.identity.group_number and sender.group_number:", "if True:"),
        (Joining, "_join", "if core.log.last_index > 0 or core.role == LEADER:", "if False:"),
        scenario=another_groups_leader_introduces_itself,
    ),
    mutant(
        "a member's old address is used forever",
        "found here",
        (
            Joining,
            "address_of",
            "if name != self._replica.identity.name and self._first.get(name) != record.address:",
            "if False:",
        ),
        profile=quickly_changing_members,
    ),
    mutant(
        "an introduced address is used after the member was replaced",
        "found here",
        (Joining, "address_of", "if address and self._listens_to(name, incarnation):", "if address:"),
        profile=quickly_changing_members,
    ),
    mutant(
        "a change that was made is asked for again",
        "pitfall 29",
        (MembershipRequests, "_is_in_log", "if after[1] == changed_by(before, change):", "if False:"),
        scenario=all_are_replaced_one_after_the_other,
    ),
    mutant(
        "changes that are wanted at once wait for each other",
        "found here",
        (
            membership_changes,
            "begin",
            "requested_at = leading.requested_changes[change] = leading.heartbeat_due = core.now",
            _ONE_AT_A_TIME,
        ),
        scenario=two_changes_asked_for_at_once,
    ),
]

MEMBERS = [*BOTH_HALVES, *IN_FORCE, *NEW_VOTERS, *LOST_DISKS, *WHO_IS_LISTENED_TO, *GROUPS]
