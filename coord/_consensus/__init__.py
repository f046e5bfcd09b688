"""Consensus: Raft, Paxos and the replicated state machine, with their messages, storage and access rules."""
