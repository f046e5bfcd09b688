"""The simplest model for the linearizability checker, with which the tests check the search itself."""

from typing import Any

from coord.testing.history import DELETE, GET, OK, PUT, Operation, identity
from coord.testing.models import ABSENT, State, value_found


class RegisterModel:
    """Models a single key that supports put, get and delete. Revisions are ignored."""

    def initial(self) -> State:
        return (ABSENT,)

    def prepare(self, operation: Operation) -> Any:
        if operation.requires or len(operation.keys) != 1:
            raise ValueError(f"The register model supports no conditions and no transactions: {operation}")
        if operation.kind == GET:
            return False, value_found(operation), None
        if operation.kind == PUT:
            return True, identity(next(iter(operation.puts.values()))), None
        if operation.kind == DELETE:
            return True, ABSENT, operation.existed if operation.outcome == OK else None
        raise ValueError(f"Not a register operation: {operation}")

    def step(self, state: State, prepared: Any) -> State | None:
        writes, value, existed = prepared
        if not writes:
            return state if state[0] == value else None
        if existed is not None and existed != (state[0] is not ABSENT):
            return None
        return (value,)
