"""Runs the snippets of fencing.md in two processes that have held the same lock.

tests/real/fencing/test_guards.py has their edge cases.
"""

# ruff: noqa: F811

import asyncio
import re

import pytest

import coord.aio
import coord.testing
from real.repository.guide_programs import OPENING, console, here, host, snippet  # noqa: F401
from support.command_line import output
from support.pages import inline
from support.ports import free_port
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.slow import slow_after

RESOURCES = """
import http.client, io, json, sqlite3
from contextlib import closing
from pathlib import Path
def sql(file, statement):
    with closing(sqlite3.connect(file)) as database, database:
        return database.execute(statement).fetchall()
class Bucket:
    class exceptions:
        NoSuchKey = FileNotFoundError
    def get_object(Bucket, Key):
        return {"Body": io.BytesIO(Path(Key).read_bytes()), "ETag": Path(Key).read_bytes()}
    def put_object(Bucket, Key, Body, IfMatch=None, IfNoneMatch=None):
        assert IfMatch == Path(Key).read_bytes() if Path(Key).exists() else IfNoneMatch == "*"
        Path(Key).write_bytes(Body)
sql("jobs.db", "CREATE TABLE IF NOT EXISTS jobs AS SELECT 1 AS id, '' AS state, 0 AS fence")
sql("reports.db", "CREATE TABLE IF NOT EXISTS lines (name TEXT, value INTEGER)")
"""
#: By a text in each snippet: the code that completes its write, the result of a late write, and an expression for the
#: token of the last accepted write.
FENCES = {
    "sqlite(database)": ("", "StaleToken", "sql('reports.db', 'SELECT value FROM lines')[0][0]"),
    "def finish": ("finish(1, token)", "RuntimeError", "sql('jobs.db', 'SELECT fence FROM jobs')[0][0]"),
    "def publish": ("publish(Path(), token, str(token))", "None", "int(newest(Path()).read_text())"),
    "report.fence": ("", "StaleToken", "int(Path('report.txt').read_text().split()[1])"),
    "def put": (
        "put(Bucket, 'b', 'key', token, token)",
        "RuntimeError",
        "json.loads(Path('key').read_text())['value']",
    ),
    "from now on": ("", "StaleToken", "guard.newest('reports')"),
}


@pytest.fixture
def holders(console):
    """Two processes with a `token`. The first has lost the lock to the second, and does not check its hold."""
    lock = f"here.lock('reports', {inline('fencing', 'fenced=')})"
    code = f"{OPENING}{RESOURCES}hold = {lock}.acquire()\ntoken = {inline('fencing', 'hold.token')}\n"
    old = console(code)
    output("lock", "release", "reports", "--keep-session", "-d", "shared")
    return old, console(code)


def write(holder, code):
    """Run a snippet in the holder, which writes its token instead of the number 42. Return "None" or the exception."""
    code = re.sub(r"\b42\b", holder.ask("token"), code)
    return holder.ask(f"exec({code!r})")


@pytest.mark.parametrize("text", slow_after(1, list(FENCES)))
def test_the_resource_keeps_the_write_of_the_new_holder(holders, text):
    old, new = holders
    call, late_result, last_token = FENCES[text]
    code = snippet("fencing", text) + call
    assert [write(holder, code) for holder in (old, new, new, old)] == ["None", "None", "None", late_result]
    assert new.ask(last_token) == new.ask("token")


@pytest.mark.slow
def test_postgresql_rejects_the_old_holder(postgres, holders):
    old, new = holders
    code = snippet("fencing", "import psycopg", {"dbname=reports": f"postgresql://app@127.0.0.1:{postgres.port}/one"})
    lines = 'connection.execute("CREATE TABLE lines (name TEXT, value BIGINT)")\nconnection.commit()'
    assert write(new, code.replace("connection.commit()", lines)) == "None"
    assert write(old, re.sub(r"cursor.*# once.*", "pass", code)) == "StaleToken"
    assert new.ask("connection.execute('SELECT value FROM lines').fetchall()") == new.ask("[(token,)]")


@pytest.mark.parametrize("driver", slow_after(1, ["asyncpg", "psycopg"]))
def test_an_async_session_rejects_the_old_holder(postgres, driver, tmp_path):
    pytest.importorskip(driver)
    sessions_api = pytest.importorskip("sqlalchemy.ext.asyncio")
    page = {}
    exec(snippet("fencing", "async def save_total"), page)
    text, save_total = page["text"], page["save_total"]
    worker = coord.aio.from_env(data_dir=tmp_path)

    async def main():
        # The module's tests share the database, so use one connection with temporary tables.
        url = f"postgresql+{driver}://app@127.0.0.1:{postgres.port}/one"
        engine = sessions_api.create_async_engine(url, pool_size=1, max_overflow=0)
        sessions = sessions_api.async_sessionmaker(engine)
        async with sessions.begin() as session:
            await session.execute(text(coord.FenceGuard.schema("pg_temp.coord_fence")))
            await session.execute(text("CREATE TEMP TABLE lines (name TEXT, value BIGINT)"))
        async with worker:
            await save_total(worker, sessions)  # inserts the token's row
            await save_total(worker, sessions)  # raises its token
            async with sessions.begin() as session:
                token = await session.scalar(text("SELECT token FROM coord_fence"))
                # The same token is accepted again. A much higher one stands for the write of a later holder.
                for value in (token, token + 1000):
                    assert await session.scalar(page["FENCE"], {"resource": "reports", "token": value}) == value
            with pytest.raises(RuntimeError, match="higher token"):
                await save_total(worker, sessions)
        async with sessions() as session:
            assert await session.scalar(text("SELECT count(*) FROM lines")) == 2
        await engine.dispose()

    with coord.testing.in_memory(worker):
        asyncio.run(main())


@pytest.mark.slow
def test_the_http_server_rejects_the_old_holder(holders, console):
    def put(holder, headers):
        holder.ask(
            f"(client := http.client.HTTPConnection('127.0.0.1', {port})).request('PUT', '/a', str(token), {headers})"
        )
        return holder.ask("client.getresponse().status")

    old, new = holders
    port = free_port()
    serve = f"threading.Thread(target=make_server('127.0.0.1', {port}, application).serve_forever, daemon=True).start()"
    imports = "import threading\nfrom wsgiref.simple_server import make_server\n"
    server = console(imports + snippet("fencing", "def application") + serve)
    headers = inline("fencing", "headers=")
    assert [put(old, headers), put(new, headers), put(old, headers), put(old, "")] == ["204", "204", "412", "428"]
    assert server.ask("int(documents['/a'])") == new.ask("token")
