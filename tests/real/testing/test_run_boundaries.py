"""Every test uses the temporary group, however it is run and imported. The work around the tests uses the real one."""

import multiprocessing
import re
import textwrap

import pytest

from real.testing.project import PLUGIN, PYTEST, SETTINGS, SHOP, TEST
from support.slow import slow, slow_except

XDIST = ("-p", "xdist.plugin", "-n", "1")
RUNNERS = {
    "pytest": f"import pytest; assert not pytest.main({[*PYTEST[2:], *PLUGIN]})",
    "django": "import django.test.runner; django.setup()\nassert not django.test.runner.DiscoverRunner().run_tests([])",
    "parallel": "import django.core.management as m, django; django.setup(); m.call_command('test', parallel=2)",
}


@pytest.fixture(params=RUNNERS)
def script(request, run):
    """Return a function that runs a script, which calls a test runner between `before` and `after`."""
    pytest.importorskip("django")

    def script(before="", after="", **files):
        body = textwrap.indent(f"{before}\n{RUNNERS[request.param]}\n{after}", "    ")
        return run("ci.py", ci=f"if __name__ == '__main__':\n{body}", **files)

    return script


LATE = """
import os, pytest, coord

@pytest.fixture
def here():
    import shop
    return shop.here

def test_fixture(here):
    here.config["test"] = True

def test_factory():
    assert coord.from_env(data_dir="real", registry=None).config["test"]

def test_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    coord.from_env(data_dir="own", registry=None).config["test"] = True
    assert os.listdir("own")
"""


@pytest.mark.parametrize("options", [(), PLUGIN, XDIST, (*PLUGIN, *XDIST, "--basetemp=base")], ids=" ".join)
def test_a_handle_that_a_fixture_or_a_test_creates(run, tmp_path, options):
    if "-n" in options:
        pytest.importorskip("xdist")
    assert "3 passed" in run(*PYTEST, *options, test_shop=LATE)
    assert not (tmp_path / "real").exists()


def test_nose2_with_a_late_import(run, tmp_path):
    pytest.importorskip("nose2")
    assert "Ran 2 tests" in run("-m", "nose2")
    assert not (tmp_path / "real").exists()


def test_only_the_children_of_a_test_import_the_application(run, tmp_path):
    test = """
import multiprocessing
import tasks

def test():
    for _ in range(2):
        child = multiprocessing.get_context("spawn").Process(target=tasks.count)
        child.start()
        child.join()
    from shop import here
    assert here.config["children"] == 2
"""
    tasks = "def count():\n    from shop import here\n    here.config['children'] = here.config.get('children', 0) + 1"
    run("-c", RUNNERS["pytest"], test_shop=test, tasks=tasks)
    assert not (tmp_path / "real").exists()


@pytest.mark.parametrize("script", slow_except(["parallel"], RUNNERS), indirect=True)
def test_a_script_that_only_runs_tests(script, tmp_path):
    assert re.search("2 passed|Ran 2 tests", script())
    assert not (tmp_path / "real").exists()


@pytest.mark.parametrize("before", [*slow(""), "here.config['before'] = True"], ids=["unused", "used"])
def test_the_work_around_the_tests_uses_the_real_group(script, real_keys, before):
    script(f"import django; django.setup(); from shop import here; {before}", "here.config['after'] = True")
    assert real_keys() == ({"before", "after"} if before else {"after"})


def test_children_after_the_tests_use_the_real_group(script, real_keys):
    after = """
import multiprocessing, tasks
for method in {"fork", "spawn"} & {*multiprocessing.get_all_start_methods()}:
    child = multiprocessing.get_context(method).Process(target=tasks.write, args=(method,))
    child.start()
    child.join()
"""
    tasks = "import django\nfrom shop import here\ndef write(key): here.config[key] = True"
    script("import shop", after, tasks=tasks)
    assert real_keys() == {"fork", "spawn"} & {*multiprocessing.get_all_start_methods()}


@pytest.mark.parametrize("runner", [*slow("pytest"), "django"])
def test_a_handle_with_a_lock_stays_in_the_real_group(run, real_keys, runner):
    pytest.importorskip("django")
    before = "import django; django.setup(); from shop import here; hold = here.lock('staging').acquire()"
    run("-c", f"{before}\n{RUNNERS[runner]}\nassert hold.held(); hold.release()")
    assert real_keys() == {"test"}


@pytest.mark.parametrize(("runner", "keys"), [("pytest", {"own", "test"}), ("django", set())])
def test_only_django_ends_an_ephemeral_key_from_before_the_tests(run, runner, keys):
    pytest.importorskip("django")
    before = "import django; django.setup(); from shop import here; here.config.put('own', 1, ephemeral=True)"
    printed = run("-c", f"{before}\n{RUNNERS[runner]}\nassert set(here.config) == set({list(keys)})")
    assert ("ephemeral keys in the real group have ended" in printed) == (runner == "django")


@pytest.mark.parametrize("before", [*slow(""), "shop.here.config.get('work')"], ids=["unused", "used"])
def test_a_thread_that_works_during_pytest_keeps_the_real_group(run, real_keys, before):
    program = f"""
import concurrent.futures, shop
{before}
shop.pool = concurrent.futures.ThreadPoolExecutor(1)
shop.pool.submit(int).result()
{RUNNERS["pytest"]}
"""
    test = "import shop\ndef test(): shop.pool.submit(shop.here.config.put, 'work', True).result()"
    assert "temporary group instead" not in run("-c", program, test_shop=test)
    assert real_keys() == {"work"}


def test_a_script_that_sets_up_djangos_environment_for_its_own_tests(run, tmp_path):
    pytest.importorskip("django")
    test = f"{TEST}\nimport django.test; django.setup(); django.test.utils.setup_test_environment(); unittest.main()"
    assert "Ran 2 tests" in run("test_shop.py", test_shop=test)
    assert not (tmp_path / "real").exists()


def test_migrations_of_the_test_database_stay_away_from_the_real_group(run, real_keys):
    pytest.importorskip("django")
    before = """
import django; django.setup()
from django.db.models.signals import post_migrate
from shop import here
here.config["before"] = True
post_migrate.connect(lambda **arguments: print("migrated", here.config.put("seeded", True)), weak=False)
"""
    settings = f"{SETTINGS}\nINSTALLED_APPS += ['django.contrib.contenttypes']\n"
    settings += "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': ':memory:'}}"
    test = "import django.test\nclass Test(django.test.TestCase):\n    def test(self): pass"
    assert "migrated" in run("-c", before + RUNNERS["django"], settings=settings, test_shop=test)
    assert real_keys() == {"before"}


def test_djangos_runner_does_not_turn_a_script_into_a_service(run):
    pytest.importorskip("django")
    before = "import django.conf; django.conf.settings.configure()"
    after = "from coord._process import service; assert 'DEBUG' not in service.evidence()"
    run("-c", f"{before}\n{RUNNERS['django']}\n{after}")


def test_a_script_that_renders_pages_with_djangos_test_client_gets_the_real_group(run, real_keys):
    pytest.importorskip("django")
    before = "import django.test; django.setup(); django.test.utils.setup_test_environment()"
    run("-c", f"{before}; django.test.Client().get('/'); from shop import here; here.config['work'] = True")
    assert real_keys() == {"work"}


def test_exit_handlers_of_tests_stay_away_from_the_real_group(run, tmp_path):
    shop = f"{SHOP}import atexit; atexit.register(lambda: print('wrote', here.config.put('exit', True)))"
    assert "wrote" in run("-c", RUNNERS["pytest"], shop=shop)
    assert not (tmp_path / "real").exists()


def test_calls_in_a_conftest_under_a_script(run, tmp_path):
    run("-c", RUNNERS["pytest"], conftest="from shop import here; here.config['imported'] = True")
    assert not (tmp_path / "real").exists()


PRODUCTION = {
    "imports test tools": "import pytest, unittest.mock, django.test.runner, coord.testing.plugin",
    "has an argument named test": "import django, django.core.management; django.setup()",
    "has Django's outbox": "import django.test.runner, django.core.mail; django.core.mail.outbox = []",
    "runs Django's checks": "import shop, django.test, django.core.checks as c; django.setup(); c.run_checks()",
    "runs pytest on a thread": "import pytest, threading; t = threading.Thread(target=pytest.main, "
    f"args=({[*PYTEST[2:], *PLUGIN]},)); t.start(); t.join()",
}


@pytest.mark.parametrize("kind", PRODUCTION)
def test_a_production_process_gets_the_real_group(run, real_keys, kind):
    pytest.importorskip("django")
    server = f"{PRODUCTION[kind]}\nfrom shop import here; here.config['work'] = True"
    printed = run("server.py", "test", server=server, app="from shop import here; here.config['imported'] = True")
    assert "work" in real_keys() and "temporary group" not in printed


UNSERVED = """
import unittest
from coord._lifecycle import serving
from coord._reporting import monitor
from shop import coord, here
from support.waiting import until

serving.UNSERVED_SECONDS = monitor.LASTING_SECONDS = monitor._WORK_SECONDS = monitor._WORK_SECONDS_MAX = 0
counts = {"refreshes": 0, "findings": 0}

def counted(name, method):
    def call(*arguments):
        result = method(*arguments)
        counts[name] += result != []
        return result
    return call

serving.Serving._refresh = counted("refreshes", serving.Serving._refresh)
monitor.ProblemMonitor._find_work_problems = counted("findings", monitor.ProblemMonitor._find_work_problems)
here.schedule("report", 60)(lambda: None)

class Test(unittest.TestCase):
    def test(self):
        here.config["used"] = True
        worker = coord.from_env(data_dir="real", options=here.options, serve=True, registry=None)
        ran = []
        worker.schedule("other", 1)(lambda: ran.append(True))
        worker.config["used"] = True
        until(lambda: ran)
        worker.stop()
        counts.update(refreshes=0, findings=0)
        until(lambda: min(counts.values()) > 3)
"""


def test_the_temporary_group_does_not_warn_about_unserved_work(run):
    assert "serves" not in run("-m", "unittest", test_shop=UNSERVED)
