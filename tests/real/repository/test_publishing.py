"""`.ci/publish.py` prepares a copy of the checkout for PyPI and the site, and the release workflow keeps its order."""

import configparser
import json
import re
import runpy
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

import coord
from support.checkout import ROOT
from support.pages import blocks
from support.waiting import LONG_WAIT

TAG = f"v{coord.__version__}"
HOME = "https://github.com/ada/shop"
SITE = "https://ada.github.io/shop/"


def pages(root: Path) -> dict[Path, str]:
    patterns = "*.md", "docs/**/*.md", "*/README.md", "integrations/*/README.md"
    paths = [path for pattern in patterns for path in root.glob(pattern) if not path.parent.name.startswith(".")]
    return {path.relative_to(root): path.read_text(encoding="utf-8") for path in paths}


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """The files that the script and the site read. The distribution has another name."""
    for path in (*pages(ROOT), ".ci/publish.py", "coord/_version.py"):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, tmp_path / path)
    setup = re.sub(r"(?m)^name = .*", "name = other-name", (ROOT / "setup.cfg").read_text(encoding="utf-8"))
    (tmp_path / "setup.cfg").write_text(setup, encoding="utf-8")
    return tmp_path


def prepare(clone: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    env = {"GITHUB_REPOSITORY": "ada/shop", "GITHUB_REF_NAME": TAG, "GITHUB_OUTPUT": str(clone / "output"), **variables}
    command = [sys.executable, "-W", "error", clone / ".ci/publish.py"]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=LONG_WAIT)


def metadata(clone: Path) -> dict:
    config = configparser.ConfigParser()
    config.read(clone / "setup.cfg", encoding="utf-8")
    description = clone / config["metadata"]["long_description"].removeprefix("file: ")
    urls = re.findall(r"(\w+) = (.+)", config["metadata"]["project_urls"])
    return {"long_description": description.read_text(encoding="utf-8"), "project_urls": dict(urls)}


@contextmanager
def github(status: int, site: dict[str, str]) -> Iterator[dict[str, str]]:
    """Serve the Pages endpoint of GitHub's API on loopback, and yield the variables that lead to it."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            expected = (self.path, self.headers["Authorization"]) == ("/repos/ada/shop/pages", "Bearer example")
            self.send_response(status if expected else 400)
            self.end_headers()
            self.wfile.write(json.dumps(site).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield {"GH_TOKEN": "example", "GITHUB_API_URL": f"http://127.0.0.1:{server.server_port}"}
        finally:
            server.shutdown()
            thread.join()


def test_the_description_installs_the_chosen_name_and_links_to_the_tag(clone: Path) -> None:
    assert prepare(clone).stderr == ""
    description = metadata(clone)["long_description"]
    assert "pip install other-name && .venv/bin/coord demo" in blocks(description, "sh")[0]
    assert re.search(r"You need Python 3\.\d+ or later", description)
    original = (ROOT / "README.md").read_text(encoding="utf-8")
    assert blocks(description, r"\w+")[1:] == blocks(original, r"\w+")[1:]
    targets = re.findall(r'(?:\]\(|src="|href=")([^)"]+)', description)
    assert [target for target in targets if not target.startswith("https://")] == []
    assert f"{HOME}/blob/{TAG}/docs/reference/backends.md#platforms" in targets
    assert f"https://raw.githubusercontent.com/ada/shop/{TAG}/docs/images/dashboard.png" in targets
    assert metadata(clone)["project_urls"] == {
        "Documentation": f"{HOME}/blob/{TAG}/docs/index.md",
        "Source": HOME,
        "Changelog": f"{HOME}/blob/{TAG}/CHANGELOG.md",
        "Issues": f"{HOME}/issues",
    }


def test_the_site_installs_from_pypi_and_keeps_its_links(clone: Path) -> None:
    assert prepare(clone).stderr == ""
    site = pages(clone)
    assert [path for path, text in site.items() if re.search(r"(not|n't)\s+(\w+\s+)?on\s+PyPI", text)] == []
    assert "](docs/guides/tutorial.md)" in site[Path("README.md")]
    installation = site[Path("docs/guides/installation.md")]
    assert blocks(installation, "sh") == ["pip install other-name\n", "uv add other-name\n"]
    # A missing anchor would fail the build of the site, but only during a release.
    anchors = {heading.lower().replace(" ", "-") for heading in re.findall(r"(?m)^#+ (.+)", installation)}
    assert set(re.findall(r"installation\.md#([\w-]+)", "".join(site.values()))) <= anchors


@pytest.mark.parametrize(
    ("markdown", "expected"),
    [
        ("[a](#limits)", "[a]({page}/README.md#limits)"),
        ('[`a`](./b.md#c "title") [d](/e)', '[`a`]({page}/b.md#c "title") [d]({page}/e)'),
        ("[![a](b.png)](c.md)", "[![a]({file}/b.png)]({page}/c.md)"),
        ("<a href='a.md'><img src=\"b.svg\"></a>", "<a href='{page}/a.md'><img src=\"{file}/b.svg\"></a>"),
        ("[a]: b.md", "[a]: {page}/b.md"),
        ("[a](https://example.com/b) [c](mailto:d@example.com) `jobs[0](now)`\n```python\njobs[0](now)\n```", None),
    ],
)
def test_each_form_of_link(markdown: str, expected: str | None) -> None:
    with_absolute_links = runpy.run_path(str(ROOT / ".ci/publish.py"))["with_absolute_links"]
    bases = {"page": f"{HOME}/blob/v1", "file": "https://raw.githubusercontent.com/ada/shop/v1"}
    assert with_absolute_links(markdown, "ada/shop", "v1") == (expected or markdown).format(**bases)


@pytest.mark.parametrize(
    ("status", "source", "enabled"), [(200, "workflow", True), (200, "legacy", False), (404, "", False)]
)
def test_the_site_is_published_only_if_pages_is_enabled(clone: Path, status: int, source: str, enabled: bool) -> None:
    (clone / "output").touch()
    with github(status, {"build_type": source, "html_url": SITE}) as variables:
        assert prepare(clone, **variables).stderr == ""
    assert (clone / "output").read_text() == (f"site={SITE}\n" if enabled else "")
    assert (metadata(clone)["project_urls"]["Documentation"] == SITE) is enabled


def test_a_failure_changes_no_file(clone: Path) -> None:
    def check(message: str, **variables: str) -> None:
        before = pages(clone), (clone / "setup.cfg").read_bytes()
        done = prepare(clone, **variables)
        assert (done.returncode, message in done.stderr) == (1, True), done.stderr
        assert (pages(clone), (clone / "setup.cfg").read_bytes()) == before

    check("The tag v0.0.1 does not match the version", GITHUB_REF_NAME="v0.0.1")
    check("GITHUB_REPOSITORY is not set", GITHUB_REPOSITORY="")
    with github(503, {}) as variables:
        check("Cannot find out whether Pages is enabled", **variables)
    (clone / "docs/guides/installation.md").write_text("# Installation\n")
    check("Cannot replace the installation in docs/guides/installation.md")


@pytest.fixture
def workflow() -> dict:
    return pytest.importorskip("yaml").safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))


def test_only_jobs_without_the_projects_code_can_publish_and_only_after_the_tests(workflow: dict) -> None:
    jobs = workflow["jobs"]
    assert workflow["permissions"] == {}
    writers = [name for name, job in jobs.items() if "write" in job["permissions"].values()]
    assert writers == ["publish", "site"]
    assert not any("run" in step or "checkout" in step["uses"] for name in writers for step in jobs[name]["steps"])
    assert (jobs["test"]["needs"], jobs["publish"]["needs"]) == ("build", "test")
    assert "publish" in jobs["site"]["needs"]


def test_the_workflow_tests_the_wheel_that_it_publishes(workflow: dict) -> None:
    def artifact(job: str, action: str) -> dict[str, str]:
        (step,) = (step for step in workflow["jobs"][job]["steps"] if step.get("uses", "").startswith(action))
        return step["with"]

    built = artifact("build", "actions/upload-artifact@")
    tested, published = (artifact(job, "actions/download-artifact@") for job in ("test", "publish"))
    assert built["name"] == tested["name"] == published["name"]
    directory = tested["path"].replace("${{ runner.temp }}", '"$RUNNER_TEMP"')
    assert f" --installpkg {directory}/*.whl" in workflow["jobs"]["test"]["steps"][-1]["run"]


def test_the_scripts_output_decides_whether_the_workflow_deploys_the_site(workflow: dict) -> None:
    """GitHub treats an unknown step or output as empty, so a mistake here would silently skip the site."""
    build, site = workflow["jobs"]["build"], workflow["jobs"]["site"]
    (step,) = (step for step in build["steps"] if step.get("run") == "python .ci/publish.py")
    assert "GH_TOKEN" in step["env"]
    assert build["outputs"]["site"] == f"${{{{ steps.{step['id']}.outputs.site }}}}"
    assert "build" in site["needs"] and site["if"] == "needs.build.outputs.site != ''"
