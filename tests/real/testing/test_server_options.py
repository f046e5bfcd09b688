"""A test cannot start a server with options that differ from the manual's, even through `subprocess`."""

import subprocess

import pytest


@pytest.mark.parametrize(
    ("command", "variables", "configuration", "error"),
    [
        ("python -m celery worker --without-heartbeat", {}, "", "--without-heartbeat"),
        ("python manage.py runserver --noreload", {}, "", "--noreload"),
        ("python -m uvicorn main:app", {}, "", "The manual starts uvicorn with"),
        ("gunicorn app --timeout=0", {}, "", "--timeout 0"),
        ("gunicorn app", {"GUNICORN_CMD_ARGS": "--graceful-timeout 5"}, "", "--graceful-timeout 5"),
        ("gunicorn app", {}, "timeout = 0", "Pass {'timeout'} as options"),
        ("gunicorn app", {}, "", "control socket"),
    ],
)
def test_a_server_that_differs_from_the_manual_is_rejected(tmp_path, command, variables, configuration, error):
    (tmp_path / "gunicorn.conf.py").write_text(configuration)
    # With this PATH, no server starts even if the check is missing.
    with pytest.raises(AssertionError, match=error):
        subprocess.run(command.split(), env={"PATH": str(tmp_path), **variables}, cwd=tmp_path, check=False)
