"""The PostgreSQL backend. The database stores an ordered log, and every process applies it to its own state machine.

docs/internals/postgresql-backend.md explains the safety rules.
"""
