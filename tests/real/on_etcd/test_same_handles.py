"""Tests of the API that are written for a simulated group, given clients of etcd. Only those that let no time pass and
stop or cut off no member mean the same here."""

from __future__ import annotations

import pytest

import coord
from handles import test_election, test_first_hour, test_once, test_recipes, test_ttl
from node.group import PATIENCE, STEADY
from on_etcd.test_same_api import Clients

BORROWED = (
    test_election.test_after_close_there_is_no_way_back,
    test_election.test_one_candidate_serves_one_thread,
    test_election.test_run_returns_what_the_function_did_or_raises_it,
    test_election.test_run_stands_again_when_the_leadership_is_too_short_for_the_function,
    test_election.test_leader_only_gives_the_leadership_to_who_asks_for_it,
    test_election.test_leader_only_is_for_plain_functions,
    test_first_hour.test_a_conflict_names_its_key_and_a_wrong_value_is_an_error_of_coord,
    test_once.test_of_all_that_call_it_one_runs,
    test_once.test_each_period_has_its_run_and_an_old_one_can_be_made_up,
    test_once.test_it_is_given_up_after_so_many_attempts,
    test_once.test_a_job_that_is_called_by_a_scheduler_needs_no_arguments,
    test_once.test_names_may_hold_slashes_and_keys_anything,
    test_once.test_a_coroutine_is_refused,
    test_once.test_stop_waits_for_the_work_and_lets_none_begin,
    test_recipes.test_members_come_and_go,
    test_recipes.test_handles_may_join_by_names_of_their_own,
    test_recipes.test_a_handle_has_joined_though_another_leaves_just_then,
    test_recipes.test_a_counter_counts,
    test_recipes.test_a_counter_has_64_bits_and_holds_whole_numbers_only,
    test_ttl.test_bad_ttls,
)
globals().update({test.__name__: test for test in BORROWED})


class Group(Clients):
    def leader(self):
        """These tests only want somebody, or the two others."""
        return self["a"]


@pytest.fixture
def group(shared_etcd, group):
    settings = {"group": group, "options": STEADY, "timeout": PATIENCE}
    clients = Group(shared_etcd, lambda name: coord.connect(shared_etcd.address, name=name, **settings))
    yield clients
    for client in clients.running:
        client.stop(PATIENCE)
