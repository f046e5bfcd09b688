"""Prepares a checkout for PyPI and for the site: `python .ci/publish.py`. It edits files, so use a spare clone.

It reads the variables GITHUB_REPOSITORY (OWNER/NAME) and GITHUB_REF_NAME (the tag). If GH_TOKEN is set, it also asks
GITHUB_API_URL for the repository's site, and writes the output `site` to the file GITHUB_OUTPUT.
docs/internals/releasing.md describes the workflow that runs it.
"""

import configparser
import json
import os
import re
import runpy
import sys
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urljoin, urlsplit
from urllib.request import Request, urlopen

ROOT = Path(__file__).resolve().parents[1]
#: The text for PyPI. The site needs the README itself, whose relative links lead to the site's pages.
DESCRIPTION = "README.pypi.md"
START, END = "<!-- A published release replaces this part. -->\n", "<!-- End of the replaced part. -->\n"
#: The text that replaces the marked part of each page.
INSTALLATION = {
    "README.md": """\
Install coord from PyPI. You need Python {python} or later.
The command ends with a ten-second demo, in which three workers share a lock and lose their leader.

```sh
python3 -m venv .venv && .venv/bin/pip install {name} && .venv/bin/coord demo
```

The examples and the tests need a clone of [the repository]({repository}).
""",
    "docs/guides/installation.md": """\
Install [{name}](https://pypi.org/project/{name}/) from PyPI. The import and the command are `coord`.

## With pip

List `{name}` in `requirements.txt`, or in the `dependencies` of `pyproject.toml`. To install it directly, run:

```sh
pip install {name}
```

## With uv

```sh
uv add {name}
```

## From a Git server

To install a commit that is not a release, list `{name} @ git+{repository}.git@COMMIT` instead.
The examples and the tests need a clone of [the repository]({repository}).
""",
}
#: Code, which must not change, or else the text before a link's target, and the target.
LINK = re.compile(
    r"""(?msx) ^```.*?^``` | `[^`]+`
    | (?P<image> !\[[^\]]*\]\( | \bsrc=["'] ) (?P<file> [^\s)"']+ )
    | (?P<link> \]\( | \bhref=["'] | ^\[[^\]\n]+\]:[ ]+ ) (?P<page> [^\s)"']+ )"""
)


def with_installation(page: str, text: str, installation: str) -> str:
    """Return the text of a page, with `installation` in place of its marked part."""
    before, _, rest = text.partition(START)
    _, end, after = rest.partition(END)
    if not end:
        sys.exit(
            f"Cannot replace the installation in {page}. The page lacks the lines {START.strip()} and {END.strip()} "
            "around it. Add them, or restore the files if this script has already run here."
        )
    return before + installation + after


def with_absolute_links(readme: str, repository: str, tag: str) -> str:
    """Return the README with links to the tag's files, because PyPI resolves no relative link or image."""

    def absolute(match: re.Match[str]) -> str:
        target = match["file"] or match["page"]
        if not target or urlsplit(target).scheme:
            return match[0]
        host = "raw.githubusercontent.com" if match["file"] else "github.com"
        base = f"https://{host}/{repository}/{'' if match['file'] else 'blob/'}{tag}/README.md"
        return (match["image"] or match["link"]) + urljoin(base, target.removeprefix("/"))

    return LINK.sub(absolute, readme)


def with_urls(setup_cfg: str, urls: dict[str, str]) -> str:
    """Return the text of setup.cfg with the description for PyPI, and the project's URLs."""
    line = "long_description = file: README.md\n"
    if line not in setup_cfg:
        sys.exit(f"Cannot add the project's URLs. setup.cfg lacks the line {line.strip()!r}. Restore that line.")
    listed = "".join(f"    {label} = {url}\n" for label, url in urls.items())
    return setup_cfg.replace(line, f"long_description = file: {DESCRIPTION}\nproject_urls =\n{listed}")


def find_site(api: str, repository: str, token: str) -> str | None:
    """Return the URL of the repository's site, or None unless Pages is enabled with GitHub Actions as its source."""
    request = Request(f"{api}/repos/{repository}/pages", headers={"Authorization": f"Bearer {token}"})
    try:
        with urlopen(request, timeout=60) as response:
            site = json.load(response)
    except HTTPError as error:
        error.close()
        if error.code == HTTPStatus.NOT_FOUND:
            return None
        sys.exit(f"Cannot find out whether Pages is enabled. GitHub returned {error}. Run the job again.")
    return str(site["html_url"]) if site.get("build_type") == "workflow" else None


def variable(name: str) -> str:
    return os.environ.get(name) or sys.exit(f"{name} is not set. Set it as docs/internals/releasing.md shows.")


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def main() -> None:
    repository, tag = variable("GITHUB_REPOSITORY"), variable("GITHUB_REF_NAME")
    version = runpy.run_path(str(ROOT / "coord/_version.py"))["__version__"]
    if tag != f"v{version}":
        sys.exit(f"The tag {tag} does not match the version {version} in coord/_version.py. Tag the release's commit.")
    token = os.environ.get("GH_TOKEN")
    site = find_site(variable("GITHUB_API_URL"), repository, token) if token else None

    config = configparser.ConfigParser()
    config.read_string(read("setup.cfg"))
    name, python = config["metadata"]["name"], config["options"]["python_requires"].removeprefix(">=")
    home = f"https://github.com/{repository}"
    files = {
        page: with_installation(page, read(page), text.format(name=name, python=python, repository=home))
        for page, text in INSTALLATION.items()
    }
    files[DESCRIPTION] = with_absolute_links(files["README.md"], repository, tag)
    urls = {
        "Documentation": site or f"{home}/blob/{tag}/docs/index.md",
        "Source": home,
        "Changelog": f"{home}/blob/{tag}/CHANGELOG.md",
        "Issues": f"{home}/issues",
    }
    files["setup.cfg"] = with_urls(read("setup.cfg"), urls)
    for path, text in files.items():
        (ROOT / path).write_text(text, encoding="utf-8")

    print(f"Prepared {name} {version}.", f"Its site is {site}" if site else "It has no site on GitHub Pages.")
    if site:
        with open(variable("GITHUB_OUTPUT"), "a", encoding="utf-8") as outputs:
            print(f"site={site}", file=outputs)


if __name__ == "__main__":
    main()
