"""`coord doctor` gives each fault of PostgreSQL its own remedy, and that remedy works."""

import secrets

import pytest

from real.postgres.doctor import findings
from support.ports import free_port


@pytest.mark.parametrize(
    ("fault", "remedy", "repair"),
    [("CONNECTION LIMIT 0", "raise its CONNECTION LIMIT", "CONNECTION LIMIT 9"), ("NOLOGIN", "LOGIN", "LOGIN")],
)
def test_a_role_that_cannot_log_in(postgres, fault, remedy, repair):
    role = f"role_{secrets.token_hex(4)}"
    postgres.ask(f"CREATE ROLE {role} LOGIN IN ROLE app")
    postgres.ask(f"ALTER ROLE {role} {fault}")
    url = f"postgresql://{role}@127.0.0.1:{postgres.port}/one"
    assert remedy in findings("--endpoints", url)[1]["database"]["fix"]
    postgres.ask(f"ALTER ROLE {role} {repair}")
    assert findings("--endpoints", url)[1]["database"]["mark"] != "wrong"


def test_a_stopped_server():
    found = findings("--endpoints", f"postgresql://app@127.0.0.1:{free_port()}/one")[1]["database"]
    assert found["fix"] == "Start the server, or correct the host and port in the address."
    assert "pool" not in found["found"]
