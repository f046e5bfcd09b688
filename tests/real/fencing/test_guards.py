"""Every kind of fencing guard rejects stale tokens, and the examples in docs/guides/fencing.md work. Other databases
are simulated by a thin driver on top of SQLite."""

import importlib.util
import io
import json
import os
import pickle
import random
import re
import sqlite3
import subprocess
import sys
import threading
import types
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._features.fencing.guard import TOKEN_MAX, FenceGuard
from coord.errors import StaleToken
from support.pages import blocks, read
from support.waiting import MAX_WAIT

DOCS = read("fencing")
STYLES = ("qmark", "numeric", "named", "format", "pyformat")
#: The environment of subprocesses, which must import the package under test.
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(Path(coord.__file__).parent.parent), "PYTHONWARNINGS": "error"}


# --- fake drivers of other databases ---


class Aborted(Exception):
    """PostgreSQL: current transaction is aborted, commands ignored until end of transaction block."""


def translated(text: str, parameters: Any, style: str) -> tuple[str, tuple[Any, ...]]:
    """Translate a statement to SQLite's parameter style. Like a real driver, fail if it is not in `style`."""
    patterns = {
        "numeric": r":(\d+)",
        "named": r":([a-z]\w*)",
        "pyformat": r"%\((\w+)\)s",
        "format": r"%s",
        "qmark": r"\?",
    }
    found = re.findall(patterns[style], text)
    plain = re.sub(patterns[style], "?", text)
    rest = plain.replace("?", "")
    assert ":" not in rest and "%" not in rest, f"not in style {style}: {text}"
    if style in ("named", "pyformat"):
        assert isinstance(parameters, Mapping) or not found, f"{style} takes a mapping: {parameters!r}"
        assert not found or set(parameters) == set(found), f"{parameters!r} does not fit {text}"
        return plain, tuple(parameters[name] for name in found)
    assert isinstance(parameters, (tuple, list)), f"{style} takes a sequence: {parameters!r}"
    assert len(parameters) == len(found), f"{parameters!r} does not fit {text}"
    return plain, tuple(
        parameters[int(one) - 1] if style == "numeric" else parameters[n] for n, one in enumerate(found)
    )


class Driver:
    """A DB-API connection that begins transactions implicitly, and records its statements."""

    def __init__(self, path: Path | str, style: str = "qmark", *, dialect: str = "") -> None:
        self.raw = sqlite3.connect(path, isolation_level=None)
        self.style = style
        #: "", "mysql" (counts changed rows) or "postgres" (an error aborts the transaction).
        self.dialect = dialect
        self.aborted = False
        self.statements: list[str] = []
        #: By the first word of a statement: what another transaction commits just before it. Each is used once.
        self.before: dict[str, list[Callable[[], object]]] = {}
        #: By the first word of a statement: the error that it raises each time.
        self.fails: dict[str, Exception] = {}
        #: The rows that a SELECT returns instead of the current ones, as from an older snapshot.
        self.snapshot: list[Any] = []
        self.make_row: Callable[[Any], Any] = lambda row: row
        self.rowcount_known = True

    def cursor(self) -> DriverCursor:
        return DriverCursor(self)

    def commit(self) -> None:
        assert not self.aborted, "PostgreSQL would roll this back"
        self.raw.execute("COMMIT")

    def rollback(self) -> None:
        self.aborted = False
        self.raw.execute("ROLLBACK")

    def close(self) -> None:
        self.raw.close()

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """As in psycopg 3."""
        try:
            yield
        except BaseException:
            self.rollback()
            raise
        self.commit()


class DriverCursor:
    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._rows: list[Any] = []
        self.rowcount = -1

    def __enter__(self) -> DriverCursor:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        self._rows = []

    def execute(self, text: str, parameters: Any = ()) -> None:
        driver, word = self._driver, text.split()[0]
        driver.statements.append(text)
        if driver.aborted and not text.startswith("ROLLBACK"):
            raise Aborted(text)
        if not driver.raw.in_transaction:
            driver.raw.execute("BEGIN IMMEDIATE")
        for interfere in [driver.before[word].pop(0)] if driver.before.get(word) else []:
            interfere()
        try:
            if word in driver.fails:
                raise driver.fails[word]
            self._run(word, *translated(text, parameters, self._style_of(text)))
        except Exception:
            driver.aborted = driver.dialect == "postgres"
            raise
        if text.startswith("ROLLBACK"):
            driver.aborted = False

    def _style_of(self, text: str) -> str:
        # psycopg declares the style pyformat, but also accepts format.
        return "format" if self._driver.style == "pyformat" and "%s" in text else self._driver.style

    def _run(self, word: str, text: str, values: tuple[Any, ...]) -> None:
        driver = self._driver
        table = text.split()[1]
        before = driver.raw.execute(f"SELECT * FROM {table}").fetchall() if word == "UPDATE" else []
        done = driver.raw.execute(text, values)
        self._rows = [driver.make_row(row) for row in done.fetchall()]
        if word == "SELECT" and driver.snapshot:
            self._rows = [row for row in driver.snapshot if row is not None]
        self.rowcount = done.rowcount if driver.rowcount_known else -1
        if word == "UPDATE" and driver.dialect == "mysql":
            after = driver.raw.execute(f"SELECT * FROM {table}").fetchall()
            self.rowcount = sum(old != new for old, new in zip(before, after, strict=True))

    def fetchone(self) -> Any:
        return self._rows[0] if self._rows else None


@pytest.fixture
def make_driver(tmp_path: Path) -> Iterator[Callable[..., Driver]]:
    made: list[Driver] = []

    def make(style: str = "qmark", *, dialect: str = "") -> Driver:
        driver = Driver(tmp_path / "server.db", style, dialect=dialect)
        made.append(driver)
        if len(made) == 1:
            driver.raw.execute(FenceGuard.schema())
        return driver

    yield make
    for driver in made:
        driver.close()


# --- every kind of guard ---

FORMS = (
    "memory",
    "sqlite path",
    "sqlite connection",
    *(f"sql {style}" for style in STYLES),
    "sql mysql",
    "sql postgres",
)


@pytest.fixture(params=FORMS)
def guard(request: pytest.FixtureRequest, tmp_path: Path, make_driver: Callable[..., Driver]) -> Iterator[FenceGuard]:
    form = request.param
    if form == "memory":
        yield FenceGuard()
    elif form == "sqlite path":
        yield FenceGuard.sqlite(tmp_path / "fence.db")
    elif form == "sqlite connection":
        with closing(sqlite3.connect(tmp_path / "fence.db")) as connection:
            yield FenceGuard.sqlite(connection)
    else:
        kind = form.split()[1]
        driver = make_driver(*([kind] if kind in STYLES else []), dialect="" if kind in STYLES else kind)
        yield FenceGuard.sql(driver, paramstyle=driver.style)


def test_a_token_is_accepted_until_a_newer_one_is_seen(guard: FenceGuard) -> None:
    assert guard.newest("reports") == 0
    assert guard.accept("reports", 7)
    assert guard.accept("reports", 7), "the same token was refused the second time"
    assert guard.accept("reports", 9)
    assert not guard.accept("reports", 8)
    assert guard.newest("reports") == 9, "a refused token was stored"
    assert guard.accept("reports", 9)
    assert guard.accept("mails", 1), "the token of another resource was used"
    assert (guard.newest("reports"), guard.newest("mails")) == (9, 1)


def test_stale_token_describes_the_conflict(guard: FenceGuard) -> None:
    guard.check("reports", 9)
    with pytest.raises(StaleToken) as caught:
        guard.check("reports", 7)
    assert (caught.value.resource, caught.value.token, caught.value.newest) == ("reports", 7, 9)
    text = str(caught.value)
    assert all(part in text for part in ("'reports'", "7", "9", "Another holder has the lock now")), text
    assert isinstance(caught.value, coord.CoordError)
    guard.check("reports", 9)


def test_every_guard_matches_a_reference_model(guard: FenceGuard) -> None:
    rng = random.Random(20260101)
    model: dict[str, int] = {}
    accepted = 0
    for _ in range(300):
        resource, token = rng.choice("abc"), rng.choice((rng.randint(1, 60), rng.randint(1, TOKEN_MAX)))
        expected = token >= model.get(resource, 0)
        assert guard.accept(resource, token) == expected, (resource, token, model)
        if expected:
            model[resource] = token
            accepted += 1
        assert guard.newest(resource) == model[resource]
    assert 10 < accepted < 290


@pytest.mark.parametrize("token", [True, 7.0, "7", None, b"7"], ids=repr)
def test_a_token_that_is_not_an_int_is_a_type_error(guard: FenceGuard, token: Any) -> None:
    for act in (guard.accept, guard.check):
        with pytest.raises(TypeError, match="token must be an int"):
            act("reports", token)
    assert guard.newest("reports") == 0


@pytest.mark.parametrize("token", [0, -1, 2**63, 2**80], ids=repr)
def test_a_token_out_of_range_is_a_value_error(guard: FenceGuard, token: int) -> None:
    for act in (guard.accept, guard.check):
        with pytest.raises(ValueError, match=r"between 1 and 2\*\*63 - 1"):
            act("reports", token)
    assert guard.newest("reports") == 0


def test_the_largest_token_is_accepted(guard: FenceGuard) -> None:
    assert TOKEN_MAX == 2**63 - 1
    assert guard.accept("reports", TOKEN_MAX)
    assert not guard.accept("reports", TOKEN_MAX - 1)
    assert guard.newest("reports") == TOKEN_MAX


@pytest.mark.parametrize("resource", [b"reports", None, 7], ids=repr)
def test_a_resource_that_is_not_a_str_is_a_type_error(guard: FenceGuard, resource: Any) -> None:
    for act in (lambda: guard.accept(resource, 1), lambda: guard.check(resource, 1), lambda: guard.newest(resource)):
        with pytest.raises(TypeError, match="resource must be a str"):
            act()


@pytest.mark.parametrize("resource", ["", "x" * 256, "ü" * 128, "\ud800"], ids=ascii)
def test_a_resource_too_short_or_too_long_is_a_value_error(guard: FenceGuard, resource: str) -> None:
    for act in (lambda: guard.accept(resource, 1), lambda: guard.check(resource, 1), lambda: guard.newest(resource)):
        with pytest.raises(ValueError, match=r"1 to 255 bytes|surrogates"):
            act()


@pytest.mark.parametrize(
    "resource", ["x" * 255, "ü" * 127, "'; DROP TABLE coord_fence; --", "%s %(token)s :token ? {token}", "Reports"]
)
def test_a_resource_is_never_part_of_a_statement(guard: FenceGuard, resource: str) -> None:
    assert guard.accept(resource, 5)
    assert not guard.accept(resource, 4)
    assert guard.newest(resource) == 5
    assert guard.newest("reports") == 0, "two different resource names share a row"


def test_repr(guard: FenceGuard) -> None:
    assert re.fullmatch(r"<coord\.FenceGuard in (memory|table coord_fence of .+)>", repr(guard))


def test_stale_token_can_be_pickled() -> None:
    copy = pickle.loads(pickle.dumps(StaleToken("stale", resource="r", token=7, newest=9)))
    assert (str(copy), copy.resource, copy.token, copy.newest) == ("stale", "r", 7, 9)


def test_importing_loads_no_database() -> None:
    code = "import sys, coord; coord.FenceGuard().check('r', 1); assert 'sqlite3' not in sys.modules"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=ENVIRONMENT, check=False)
    assert done.returncode == 0, done.stderr


# --- settings ---


@pytest.mark.parametrize(
    "table",
    ["", "a b", "a;b", "a-b", "1a", "a.", ".a", "a..b", "a.b.c.d", "a\n", 'a"', "tä", "x" * 129, "a'b", None, b"a"],
    ids=ascii,
)
def test_an_invalid_table_name_is_refused(tmp_path: Path, table: Any) -> None:
    connection = object()
    for make in (
        lambda: FenceGuard.sqlite(tmp_path / "f.db", table),
        lambda: FenceGuard.sql(connection, paramstyle="qmark", table=table),
        lambda: FenceGuard.schema(table),
    ):
        with pytest.raises(coord.ConfigurationError, match="table="):
            make()
    assert not list(tmp_path.iterdir())


def test_tables_are_independent(tmp_path: Path) -> None:
    one, two = (FenceGuard.sqlite(tmp_path / "f.db", table) for table in ("fence_1", "main.Fence2"))
    assert one.accept("r", 9) and two.accept("r", 7)
    assert (one.newest("r"), two.newest("r")) == (9, 7)


@pytest.mark.parametrize("style", ["", "QMARK", "dollar", None], ids=repr)
def test_an_invalid_paramstyle_is_refused(style: Any) -> None:
    with pytest.raises(coord.ConfigurationError, match="paramstyle="):
        FenceGuard.sql(object(), paramstyle=style)


@pytest.mark.parametrize("timeout", [-1, float("nan"), float("inf"), 1e9], ids=repr)
def test_an_invalid_timeout_is_refused(tmp_path: Path, timeout: float) -> None:
    with pytest.raises(coord.ConfigurationError, match="timeout="):
        FenceGuard.sqlite(tmp_path / "f.db", timeout=timeout)


def test_misuse_of_the_sqlite_form_is_refused_when_it_is_made(tmp_path: Path) -> None:
    for path in ("", ":memory:"):
        with pytest.raises(coord.ConfigurationError, match="a separate database for each connection"):
            FenceGuard.sqlite(path)
    with (
        closing(sqlite3.connect(":memory:")) as connection,
        pytest.raises(coord.ConfigurationError, match="cannot be used with a connection"),
    ):
        FenceGuard.sqlite(connection, timeout=1.0)
    for other in (7, b"f.db", object()):
        with pytest.raises(TypeError, match=r"a path or a sqlite3\.Connection"):
            FenceGuard.sqlite(other)
    with pytest.raises(TypeError, match="a number of seconds"):
        FenceGuard.sqlite(tmp_path / "f.db", timeout="5")
    with pytest.raises(coord.ConfigurationError, match="text="):
        FenceGuard.schema(text="TEXT); DROP TABLE jobs; --")
    assert "resource VARBINARY(255) NOT NULL PRIMARY KEY" in FenceGuard.schema(text="VARBINARY(255)")


def test_making_a_guard_does_no_io_and_keeps_its_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    guard = FenceGuard.sqlite("f.db")
    assert not list(tmp_path.iterdir())
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    guard.check("r", 1)
    assert (tmp_path / "f.db").is_file()


# --- the check is part of the connection's transaction ---


def test_a_check_and_its_write_are_atomic_in_sqlite(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "f.db")) as connection:
        connection.execute("CREATE TABLE lines (text TEXT)")
        guard = FenceGuard.sqlite(connection)
        write = "INSERT INTO lines VALUES (?)"

        def transact(token: int, text: str, *, check_first: bool = True, then: Callable[[], object] = bool) -> None:
            with connection:
                if check_first:
                    guard.check("r", token)
                connection.execute(write, (text,))
                guard.check("r", token)
                then()

        with pytest.raises(ZeroDivisionError):
            transact(9, "never", then=lambda: 1 / 0)
        assert guard.newest("r") == 0, "the check was not rolled back with the write, or created its table outside"
        transact(7, "seven")
        for check_first in (True, False):
            with pytest.raises(StaleToken):
                transact(5, "undone", check_first=check_first)
        assert connection.execute("SELECT text FROM lines").fetchall() == [("seven",)]
    assert FenceGuard.sqlite(tmp_path / "f.db").newest("r") == 7


def test_sqlite_stays_locked_between_check_and_commit(tmp_path: Path) -> None:
    with (
        closing(sqlite3.connect(tmp_path / "f.db")) as connection,
        closing(sqlite3.connect(tmp_path / "f.db")) as other,
    ):
        other.execute("PRAGMA busy_timeout = 0")
        with connection:
            FenceGuard.sqlite(connection).check("r", 7)
            with pytest.raises(coord.Unavailable, match="Roll back"):
                FenceGuard.sqlite(other).check("r", 9)
        with other:
            FenceGuard.sqlite(other).check("r", 9)


def test_a_guard_neither_commits_nor_rolls_back(tmp_path: Path) -> None:
    statements: list[str] = []
    with closing(sqlite3.connect(tmp_path / "f.db")) as connection:
        connection.set_trace_callback(statements.append)
        guard = FenceGuard.sqlite(connection)
        assert guard.accept("r", 7) and not guard.accept("r", 5) and guard.accept("s", 1)
        assert connection.in_transaction
        assert [text for text in statements if text.startswith("BEGIN")] == ["BEGIN IMMEDIATE"]
        assert not [text for text in statements if re.match(r"COMMIT|END|ROLLBACK", text)], statements
        with closing(sqlite3.connect(tmp_path / "f.db")) as other:
            assert FenceGuard.sqlite(other).newest("r") == 0
        connection.commit()


def test_an_autocommit_connection_is_refused(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "f.db", isolation_level=None)) as connection:
        guard = FenceGuard.sqlite(connection)
        with pytest.raises(coord.ConfigurationError, match="is in autocommit mode"):
            guard.check("r", 7)
        assert guard.newest("r") == 0
        connection.execute("BEGIN")
        guard.check("r", 7)
        connection.execute("COMMIT")
        assert guard.newest("r") == 7


@pytest.mark.parametrize("autocommit", [True, False])
def test_the_autocommit_attribute_is_understood(tmp_path: Path, autocommit: bool) -> None:
    with closing(sqlite3.connect(tmp_path / "f.db", autocommit=autocommit)) as connection:
        guard = FenceGuard.sqlite(connection)
        if autocommit:
            with pytest.raises(coord.ConfigurationError, match="is in autocommit mode"):
                guard.check("r", 7)
        else:
            guard.check("r", 7)
            connection.rollback()
            assert guard.newest("r") == 0


@pytest.mark.parametrize("factory", [sqlite3.Row, lambda cursor, row: {"token": row[0]}, lambda cursor, row: row[0]])
def test_any_row_factory_works(factory: Any) -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.row_factory = factory
        guard = FenceGuard.sqlite(connection)
        assert guard.accept("r", 7) and not guard.accept("r", 5)
        assert guard.newest("r") == 7


@pytest.mark.parametrize("dialect", ["", "mysql", "postgres"])
def test_a_check_and_its_write_are_atomic_with_other_drivers(make_driver: Callable[..., Driver], dialect: str) -> None:
    driver = make_driver("pyformat", dialect=dialect)
    guard = FenceGuard.sql(driver, paramstyle="pyformat")
    guard.check("r", 7)
    driver.rollback()
    assert guard.newest("r") == 0
    guard.check("r", 7)
    driver.commit()
    with pytest.raises(StaleToken):
        guard.check("r", 5)
    driver.rollback()
    assert guard.newest("r") == 7
    ended = [text for text in driver.statements if re.match(r"BEGIN|COMMIT|ROLLBACK(?! TO)", text)]
    assert not ended, "the guard began or ended the caller's transaction"


# --- two transactions that write a resource's first row ---


def rival(driver: Driver, token: int) -> Callable[[], object]:
    """Return a function that commits the resource's first row, as a competing transaction would."""
    return lambda: driver.raw.execute("INSERT INTO coord_fence VALUES ('r', ?, 1)", (token,))


@pytest.mark.parametrize("dialect", ["", "mysql", "postgres"])
@pytest.mark.parametrize("moment", ["SELECT", "SAVEPOINT"])
@pytest.mark.parametrize(("theirs", "accepted"), [(5, True), (7, True), (9, False)])
def test_a_competing_transaction_inserts_the_first_row(
    make_driver: Callable[..., Driver], dialect: str, moment: str, theirs: int, accepted: bool
) -> None:
    driver = make_driver(dialect=dialect)
    guard = FenceGuard.sql(driver, paramstyle="qmark")
    assert guard.accept("before", 3), "the transaction's earlier check was refused"
    assert driver.statements[-1].startswith("RELEASE"), "a savepoint was left in the caller's transaction"
    driver.before = {moment: [rival(driver, theirs)]}
    assert guard.accept("r", 7) == accepted
    assert not driver.before[moment], "the competing transaction did not run"
    driver.commit()
    assert (guard.newest("r"), guard.newest("before")) == (max(7, theirs), 3)


def test_a_duplicate_key_may_raise_another_error_than_integrity_error(make_driver: Callable[..., Driver]) -> None:
    """Some drivers raise another error for a duplicate key, so the guard checks whether the row now exists."""
    driver = make_driver(dialect="postgres")
    driver.fails = {"INSERT": sqlite3.DatabaseError("duplicate key value violates unique constraint")}
    driver.before = {"SAVEPOINT": [rival(driver, 5)]}
    assert FenceGuard.sql(driver, paramstyle="qmark").accept("r", 7)


def test_other_insert_errors_propagate(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver(dialect="postgres")
    driver.fails = {"INSERT": sqlite3.DatabaseError("permission denied")}
    with pytest.raises(sqlite3.DatabaseError, match="permission denied"):
        FenceGuard.sql(driver, paramstyle="qmark").accept("r", 7)


def test_a_deadlock_is_not_tried_again(make_driver: Callable[..., Driver]) -> None:
    """The database may have rolled back the transaction, so continuing would commit without its earlier writes."""
    driver = make_driver()
    driver.fails = {"INSERT": sqlite3.OperationalError("deadlock found")}
    with pytest.raises(sqlite3.OperationalError, match="deadlock found"):
        FenceGuard.sql(driver, paramstyle="qmark").accept("r", 7)
    assert driver.statements[-1].startswith("INSERT")


def test_a_transaction_that_the_database_rolled_back_is_not_continued(make_driver: Callable[..., Driver]) -> None:
    """The driver reports a deadlock as another kind of error, and the savepoint is gone with the transaction."""
    driver = make_driver()
    driver.fails = {
        "INSERT": sqlite3.InternalError("deadlock found"),
        "ROLLBACK": sqlite3.DatabaseError("SAVEPOINT coord_fence does not exist"),
    }
    with pytest.raises(sqlite3.InternalError, match="deadlock found"):
        FenceGuard.sql(driver, paramstyle="qmark").accept("r", 7)
    assert driver.statements[-1].startswith("ROLLBACK TO")


@pytest.mark.parametrize("shown", [5, 7])
def test_an_older_snapshot_does_not_let_a_stale_token_pass(make_driver: Callable[..., Driver], shown: int) -> None:
    """Under MySQL's REPEATABLE READ, an UPDATE sees current rows, but a SELECT sees the transaction's snapshot."""
    driver = make_driver(dialect="mysql")
    guard = FenceGuard.sql(driver, paramstyle="qmark")
    guard.check("r", 9)
    driver.snapshot = [(shown,)]
    with pytest.raises(StaleToken) as caught:
        guard.check("r", 7)
    assert caught.value.newest == 8, "the guard can only know that the newest token exceeds 7"


def test_a_snapshot_without_the_row_lets_nothing_pass(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver(dialect="mysql")
    guard = FenceGuard.sql(driver, paramstyle="qmark")
    guard.check("r", 9)
    driver.snapshot = [None]
    with pytest.raises(sqlite3.IntegrityError):
        guard.check("r", 7)


def test_rows_made_beforehand_need_no_savepoint(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    driver.raw.execute("INSERT INTO coord_fence VALUES ('r', 0, 0)")
    guard = FenceGuard.sql(driver, paramstyle="qmark")
    assert guard.newest("r") == 0
    assert guard.accept("r", 1) and guard.accept("r", 3) and not guard.accept("r", 2)
    assert not [text for text in driver.statements if "SAVEPOINT" in text or "INSERT" in text]


def test_a_driver_without_rowcount_is_refused(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    driver.rowcount_known = False
    with pytest.raises(coord.ConfigurationError, match="rowcount"):
        FenceGuard.sql(driver, paramstyle="qmark").accept("r", 1)


def test_dictionaries_for_rows(make_driver: Callable[..., Driver]) -> None:
    driver = make_driver()
    driver.make_row = lambda row: {"token": row[0]} if len(row) == 1 else row
    guard = FenceGuard.sql(driver, paramstyle="qmark")
    assert guard.accept("r", 7) and not guard.accept("r", 5)
    assert guard.newest("r") == 7


# --- writing ---


def test_writing_makes_the_check_and_the_write_atomic(tmp_path: Path) -> None:
    guard = FenceGuard.sqlite(tmp_path / "f.db")
    with guard.writing("r", 7) as connection:
        connection.execute("CREATE TABLE lines (text TEXT)")
        connection.execute("INSERT INTO lines VALUES ('seven')")
    with pytest.raises(sqlite3.OperationalError, match="no such column"), guard.writing("r", 9) as connection:
        connection.executemany("INSERT INTO lines VALUES (?)", [("undone",)]).execute("SELECT none FROM lines")
    assert guard.newest("r") == 7, "the token of a failed block was stored"
    with pytest.raises(StaleToken), guard.writing("r", 5):
        pytest.fail("entered with a stale token")
    with pytest.raises(ValueError, match="token must be between"), guard.writing("r", 0):
        pytest.fail("entered without a token")
    with closing(sqlite3.connect(tmp_path / "f.db")) as connection:
        assert connection.execute("SELECT text FROM lines").fetchall() == [("seven",)]


def test_writing_excludes_other_writers(tmp_path: Path) -> None:
    guard = FenceGuard.sqlite(tmp_path / "f.db", timeout=0)
    with guard.writing("r", 7):
        for other in (
            lambda: guard.accept("r", 9),
            lambda: guard.check("s", 1),
            lambda: guard.writing("r", 9).__enter__(),
        ):
            with pytest.raises(coord.Unavailable):
                other()
    assert guard.newest("r") == 7


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_ending_the_transaction_inside_writing_raises(tmp_path: Path, end: str) -> None:
    guard = FenceGuard.sqlite(tmp_path / "f.db")
    with pytest.raises(RuntimeError, match="ended inside writing"), guard.writing("r", 7) as connection:
        getattr(connection, end)()


def test_an_error_of_the_body_is_not_mistaken_for_a_locked_database(tmp_path: Path) -> None:
    guard = FenceGuard.sqlite(tmp_path / "f.db")
    with pytest.raises(sqlite3.OperationalError, match="my own is locked"), guard.writing("r", 7):
        raise sqlite3.OperationalError("my own is locked")


def test_writing_is_unavailable_on_a_borrowed_connection(make_driver: Callable[..., Driver]) -> None:
    with closing(sqlite3.connect(":memory:")) as connection:
        for guard in (FenceGuard.sqlite(connection), FenceGuard.sql(make_driver(), paramstyle="qmark")):
            with pytest.raises(TypeError, match="not available for a guard that was created from a connection"):
                guard.writing("r", 7)


def test_writing_in_memory_keeps_other_threads_out() -> None:
    guard = FenceGuard()
    with ThreadPoolExecutor(2) as pool:
        with guard.writing("r", 7) as nothing:
            assert nothing is None
            newer = pool.submit(guard.accept, "r", 9)
            assert pool.submit(guard.accept, "s", 1).result(MAX_WAIT), "the token of another resource was refused"
            with pytest.raises(TimeoutError):
                newer.result(0.05)
            assert guard.newest("r") == 7
        assert newer.result(MAX_WAIT)
    with pytest.raises(StaleToken), guard.writing("r", 7):
        pytest.fail("entered with a stale token")


def test_many_threads_in_memory() -> None:
    guard, written, begin = FenceGuard(), [0], threading.Barrier(8)

    def hammer(seed: int) -> int:
        rng, refused = random.Random(seed), 0
        begin.wait(MAX_WAIT)
        for step in range(400):
            token = max(1, step + rng.randint(-40, 40))
            try:
                with guard.writing("r", token):
                    written.append(token)
            except StaleToken as error:
                refused += error.newest > token
        return refused

    with ThreadPoolExecutor(8) as pool:
        refused = sum(pool.map(hammer, range(8)))
    assert written == sorted(written), "an older token wrote after a newer one"
    assert guard.newest("r") == written[-1]
    assert len(written) - 1 + refused == 8 * 400 and refused


# --- SQLite and its lock ---


def test_a_locked_database_raises_unavailable(tmp_path: Path) -> None:
    path = tmp_path / "f.db"
    guard = FenceGuard.sqlite(path, timeout=0.05)
    guard.check("r", 7)
    with closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN EXCLUSIVE")
        for act in (lambda: guard.accept("r", 9), lambda: guard.check("r", 9), lambda: guard.newest("r")):
            with pytest.raises(coord.Unavailable) as caught:
                act()
            assert isinstance(caught.value, TimeoutError)
            assert isinstance(caught.value.__cause__, sqlite3.OperationalError)
            assert str(path) in str(caught.value) and "0.05 s" in str(caught.value), str(caught.value)
    assert guard.newest("r") == 7


def test_a_commit_that_finds_readers_is_undone(tmp_path: Path) -> None:
    """With a rollback journal, a writer can begin while a reader is active, but cannot commit."""
    path = tmp_path / "f.db"
    guard = FenceGuard.sqlite(path, timeout=0.05)
    guard.check("r", 7)
    with closing(sqlite3.connect(path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM coord_fence").fetchall()
        with pytest.raises(coord.Unavailable):
            guard.check("r", 9)
    assert guard.newest("r") == 7


@pytest.mark.parametrize(("timeout", "milliseconds"), [(None, 10_000), (0.25, 250), (0, 0)])
def test_the_timeout_sets_the_busy_timeout(tmp_path: Path, timeout: float | None, milliseconds: int) -> None:
    with FenceGuard.sqlite(tmp_path / "f.db", timeout=timeout).writing("r", 1) as connection:
        assert connection.execute("PRAGMA busy_timeout").fetchone() == (milliseconds,)


def test_the_lock_is_waited_for(tmp_path: Path) -> None:
    path = tmp_path / "f.db"
    guard = FenceGuard.sqlite(path, timeout=MAX_WAIT)
    guard.check("r", 7)
    with ThreadPoolExecutor(1) as pool, closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        waiting = pool.submit(guard.accept, "r", 9)
        with pytest.raises(TimeoutError):
            waiting.result(0.1)
        other.execute("COMMIT")
        assert waiting.result(MAX_WAIT)


def test_a_transaction_with_a_stale_snapshot_must_restart(tmp_path: Path) -> None:
    """SQLite refuses the write immediately, whatever the timeout, because the transaction's reads are outdated."""
    path = tmp_path / "f.db"
    with closing(sqlite3.connect(path, timeout=MAX_WAIT, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
        guard = FenceGuard.sqlite(connection)
        connection.execute("BEGIN")
        assert guard.newest("r") == 0
        connection.execute("SELECT count(*) FROM sqlite_master").fetchall()
        assert FenceGuard.sqlite(path).accept("r", 9)
        with pytest.raises(coord.Unavailable, match=r"check\(\) before any read"):
            guard.check("r", 7)
        connection.execute("ROLLBACK")
        connection.execute("BEGIN")
        with pytest.raises(StaleToken):
            guard.check("r", 7)
        connection.execute("ROLLBACK")


def test_other_errors_of_sqlite_come_through(tmp_path: Path) -> None:
    FenceGuard.sqlite(tmp_path / "f.db").check("r", 1)
    with (
        closing(sqlite3.connect(f"file:{tmp_path}/f.db?mode=ro", uri=True)) as connection,
        pytest.raises(sqlite3.OperationalError, match="readonly"),
    ):
        FenceGuard.sqlite(connection).check("r", 2)
    prepare(str(tmp_path / "other.db"), "CREATE TABLE coord_fence (resource TEXT)")
    other = FenceGuard.sqlite(tmp_path / "other.db")
    for act in (lambda: other.check("r", 1), lambda: other.newest("r")):
        with pytest.raises(sqlite3.OperationalError, match="no such column"):
            act()
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        FenceGuard.sqlite(tmp_path / "no such folder" / "f.db").check("r", 7)
    (tmp_path / "text.db").write_text("not a database, and long enough to be taken for none" * 20)
    with pytest.raises(sqlite3.DatabaseError, match="not a database"):
        FenceGuard.sqlite(tmp_path / "text.db").check("r", 7)


# --- real processes ---

WRITER = Path(__file__).with_name("programs") / "fenced_writer.py"

#: Writes twice for each of its rising tokens, until it is killed.
VICTIM = """
import itertools, sys
from coord._features.fencing.guard import FenceGuard

guard = FenceGuard.sqlite(sys.argv[1], timeout=60)
print("ready", flush=True)
sys.stdin.readline()
for token in itertools.count(1):
    with guard.writing("v", token) as inside:
        for _ in range(2):
            inside.execute("INSERT INTO journal (resource, token) VALUES ('v', ?)", (token,))
    print("+", token, flush=True)
"""


def read_tokens(connection: sqlite3.Connection, resource: str) -> tuple[int, int]:
    """Return the guard's newest token and the newest token in the journal, from one snapshot."""
    return connection.execute(
        "SELECT coalesce((SELECT token FROM coord_fence WHERE resource = :r), 0), "
        "coalesce((SELECT max(token) FROM journal WHERE resource = :r), 0)",
        {"r": resource},
    ).fetchone()


def run_writers(path: Path, observe: Callable[[], None]) -> list[list[str]]:
    """Return the output of four writers. A fifth writer is killed in the middle of its work."""
    commands = [[str(WRITER), str(path), form, str(seed)] for seed, form in enumerate(("path", "connection") * 2)]
    processes = [
        subprocess.Popen(
            [sys.executable, *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=ENVIRONMENT,
        )
        for command in [["-c", VICTIM, str(path)], *commands]
    ]
    try:
        for process in processes:
            assert process.stdout and process.stdout.readline() == "ready\n", "a writer did not start"
        for process in processes:
            assert process.stdin
            process.stdin.write("\n")
            process.stdin.flush()
        victim, *writers = processes
        assert victim.stdout
        for token in range(1, 6):
            assert victim.stdout.readline() == f"+ {token}\n"
            observe()
        victim.kill()
        for process in writers:
            while process.poll() is None:
                observe()
                with suppress(subprocess.TimeoutExpired):
                    process.wait(0.03)
        outputs = [process.communicate(timeout=MAX_WAIT)[0].splitlines() for process in writers]
        assert [process.returncode for process in writers] == [0] * len(writers)
        return outputs
    finally:
        for process in processes:
            process.kill()
            process.communicate()


@pytest.mark.parametrize("journal_mode", ["delete", pytest.param("wal", marks=pytest.mark.slow)])
def test_many_processes_and_one_that_is_killed(tmp_path: Path, journal_mode: str) -> None:
    path = tmp_path / "f.db"
    with closing(sqlite3.connect(path, timeout=MAX_WAIT, isolation_level=None)) as connection:
        connection.execute(f"PRAGMA journal_mode = {journal_mode}")
        connection.execute("CREATE TABLE journal (id INTEGER PRIMARY KEY, resource TEXT, token INTEGER)")
        # Create the guard's table now, so that `observe` can read it from the start.
        connection.execute(FenceGuard.schema())
        newest = {"r": 0, "v": 0}

        def observe() -> None:
            for resource in newest:
                token, written = read_tokens(connection, resource)
                assert token == written, f"{resource}: the newest token is {token}, and the newest written {written}"
                assert token >= newest[resource], f"{resource}: went back from {newest[resource]} to {token}"
                newest[resource] = token

        outputs = run_writers(path, observe)
        observe()
        journal = [row[0] for row in connection.execute("SELECT token FROM journal WHERE resource = 'r' ORDER BY id")]
        twice = connection.execute("SELECT token, count(*) FROM journal WHERE resource = 'v' GROUP BY token").fetchall()
    assert journal == sorted(journal), "an older token wrote after a newer one"
    said = [line.split() for output in outputs for line in output]
    written = sorted(int(token) for sign, token in said if sign == "+")
    assert written == journal, "the journal differs from the writes that were reported"
    assert all(output[-1] == "- 1" for output in outputs), "a writer's last token was accepted although it is stale"
    assert FenceGuard.sqlite(path).newest("r") == journal[-1]
    assert len(twice) >= 5 and twice == [(token, 2) for token in range(1, len(twice) + 1)], (
        "the killed process left a partial transaction"
    )


# --- docs/guides/fencing.md ---


def sections() -> dict[str, list[str]]:
    """The python blocks of each section."""
    titled = {section.splitlines()[0]: blocks(section) for section in DOCS.split("\n## ")[1:]}
    return {title: found for title, found in titled.items() if found}


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """A function that runs a block of the guide as a module in an empty directory, with `token` defined."""
    monkeypatch.chdir(tmp_path)

    def run(section: str, number: int = 0, token: int = 7) -> Any:
        path = tmp_path / "block.py"
        path.write_text(sections()[section][number])
        spec = importlib.util.spec_from_file_location("block", path)
        assert spec and spec.loader
        module = importlib.util.module_from_spec(spec)
        vars(module)["token"] = token
        spec.loader.exec_module(module)
        return module

    return run


def prepare(path: str, *statements: str) -> list[Any]:
    """Run the statements, and return the rows of the last one."""
    with closing(sqlite3.connect(path)) as connection, connection:
        return [connection.execute(statement).fetchall() for statement in statements][-1]


def test_every_block_is_run() -> None:
    assert {title: len(found) for title, found in sections().items()} == {
        "SQL: a single row": 1,
        "SQL: multiple rows": 2,
        "SQL: an async SQLAlchemy session": 1,  # repository/test_fencing_effects.py runs it
        "Files": 2,
        "HTTP": 1,
        "Object stores": 1,
        "Recording the token on takeover": 1,
    }
    assert DOCS.count("```python") == 9


JOBS = "CREATE TABLE jobs (id INTEGER PRIMARY KEY, state TEXT, fence BIGINT NOT NULL DEFAULT 0)"


def test_the_documented_sql_statement_rejects_stale_tokens() -> None:
    (statement,) = blocks(DOCS, "sql")
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute(JOBS)
        connection.execute("INSERT INTO jobs (id) VALUES (1)")
        touched = [
            connection.execute(statement, {"id": 1, "state": "s", "token": token}).rowcount for token in (7, 7, 9, 8, 9)
        ]
    assert touched == [1, 1, 1, 0, 1]


def test_doc_a_single_row(run: Callable[..., Any]) -> None:
    prepare("jobs.db", JOBS, "INSERT INTO jobs (id) VALUES (1)")
    block = run("SQL: a single row")
    with closing(block.database):
        block.finish(1, 7)
        block.finish(1, 9)
        with pytest.raises(RuntimeError, match="another process holds its lock"):
            block.finish(1, 8)
    assert prepare("jobs.db", "SELECT * FROM jobs") == [(1, "done", 9)]


def test_doc_a_guard_in_the_guarded_database(run: Callable[..., Any]) -> None:
    section = "SQL: multiple rows"
    prepare("reports.db", "CREATE TABLE lines (name TEXT, value INTEGER)")
    run(section, token=9).database.close()
    with pytest.raises(StaleToken) as caught:
        run(section, token=7)
    # The block that failed leaves its connection open.
    connection = next(value for value in vars_of(caught.tb).values() if isinstance(value, sqlite3.Connection))
    connection.close()
    assert prepare("reports.db", "SELECT * FROM lines") == [("total", 42)]


def vars_of(traceback: types.TracebackType) -> dict[str, Any]:
    """Return the global variables of the block that failed."""
    step: types.TracebackType | None = traceback
    while step:
        if step.tb_frame.f_code.co_filename.endswith("block.py"):
            return step.tb_frame.f_globals
        step = step.tb_next
    raise AssertionError("no block failed")


def test_doc_another_driver(run: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    psycopg = types.ModuleType("psycopg")
    driver = Driver("server.db", "pyformat", dialect="postgres")
    vars(psycopg).update(paramstyle="pyformat", connect=lambda settings: driver)
    monkeypatch.setitem(sys.modules, "psycopg", psycopg)
    with closing(driver):
        driver.raw.execute("CREATE TABLE lines (name TEXT, value INTEGER)")
        block = run("SQL: multiple rows", 1)
        assert block.guard.newest("reports") == 7
        assert not block.guard.accept("reports", 6)
    assert prepare("server.db", "SELECT * FROM lines") == [("total", 42)]


def test_doc_a_file_for_each_token(run: Callable[..., Any], tmp_path: Path) -> None:
    directory = tmp_path / "reports"
    directory.mkdir()
    block = run("Files")
    for token, text in ((9, "first"), (10, "newest"), (7, "late")):
        block.publish(directory, token, text)
    assert block.newest(directory).read_text() == "newest"
    assert len(list(directory.iterdir())) == 3, "a temporary file was left"


def test_doc_one_file_and_a_guard(run: Callable[..., Any], tmp_path: Path) -> None:
    assert run("Files", 1, token=9).guard.newest("report.txt") == 9
    (tmp_path / "report.txt").write_text("of the newest")
    with pytest.raises(StaleToken):
        run("Files", 1, token=7)
    assert (tmp_path / "report.txt").read_text() == "of the newest"
    run("Files", 1, token=9)
    assert (tmp_path / "report.txt").read_text() == "total 42\n"


def test_doc_http(run: Callable[..., Any]) -> None:
    block = run("HTTP")

    def put(body: bytes, token: str | None) -> str:
        statuses: list[str] = []
        environ = {"PATH_INFO": "/report", "CONTENT_LENGTH": str(len(body)), "wsgi.input": io.BytesIO(body)}
        if token is not None:
            environ["HTTP_FENCING_TOKEN"] = token
        text = b"".join(block.application(environ, lambda status, headers: statuses.append(status)))
        assert len(statuses) == 1 and (not text) == statuses[0].startswith("204")
        return statuses[0][:3]

    assert [put(b"a", "9"), put(b"b", "7"), put(b"c", "9"), put(b"d", "-3"), put(b"e", "x"), put(b"f", None)] == [
        "204",
        "412",
        "204",
        "428",
        "428",
        "428",
    ]
    assert block.documents == {"/report": b"c"}


class Store:
    """An object store with the conditional writes of S3. As in S3, the ETag depends only on the content."""

    class exceptions:
        class NoSuchKey(Exception):
            pass

    def __init__(self) -> None:
        self.body: bytes | None = None
        #: Another client's action between a read and the following write.
        self.between: Callable[[], None] = lambda: None

    def get_object(self, Bucket: str, Key: str) -> dict[str, Any]:
        if self.body is None:
            raise self.exceptions.NoSuchKey
        return {"Body": io.BytesIO(self.body), "ETag": self.body.hex()}

    def put_object(self, Bucket: str, Key: str, Body: bytes, IfMatch: str = "", IfNoneMatch: str = "") -> None:
        assert (IfMatch == "") != (IfNoneMatch == ""), "a write without a condition"
        between, self.between = self.between, lambda: None
        between()
        if (self.body is not None) if IfNoneMatch else (self.body is None or self.body.hex() != IfMatch):
            raise ConnectionError("412 Precondition Failed")
        self.body = Body


def test_doc_object_store(run: Callable[..., Any]) -> None:
    put, store = run("Object stores").put, Store()
    put(store, "bucket", "report", "first", 7)
    put(store, "bucket", "report", "newer", 9)
    with pytest.raises(RuntimeError, match="stale"):
        put(store, "bucket", "report", "late", 8)
    store.between = lambda: put(store, "bucket", "report", "newer", 11)
    with pytest.raises(ConnectionError, match="412"):
        put(store, "bucket", "report", "late", 10)
    assert store.body is not None and json.loads(store.body) == {"fence": 11, "value": "newer"}
    empty = Store()
    empty.between = lambda: put(empty, "bucket", "report", "newer", 9)
    with pytest.raises(ConnectionError, match="412"):
        put(empty, "bucket", "report", "late", 7)


def test_doc_takeover(run: Callable[..., Any]) -> None:
    block = run("Recording the token on takeover", token=9)
    assert block.rows == []
    assert not block.guard.accept("reports", 8)
