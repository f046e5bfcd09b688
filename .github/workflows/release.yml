# Publishes a version tag: the wheel and the sdist on PyPI, and the manual on GitHub Pages.
# docs/internals/releasing.md has the steps for the repository's owner.
# PyPI identifies the publisher by this file's name and the environment's.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

# Only the last two jobs can publish, and they run no code of the project or of its dependencies.
permissions: {}

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    permissions:
      contents: read
      pages: read
    outputs:
      site: ${{ steps.prepare.outputs.site }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - id: prepare
        run: python .ci/publish.py
        env:
          GH_TOKEN: ${{ github.token }}
      - run: python -m pip install tox
      # The uploads skip hidden directories.
      - run: python -m tox -e package && mv .tox/package/tmp/dist "$RUNNER_TEMP"
      - uses: actions/upload-artifact@v7
        with:
          name: distributions
          path: ${{ runner.temp }}/dist
          if-no-files-found: error
      - run: python -m tox -e docs && mv .tox/docs/tmp/html "$RUNNER_TEMP"
      - uses: actions/upload-pages-artifact@v5
        with:
          path: ${{ runner.temp }}/html
          retention-days: 30 # the default of one day is too short for an approval or a rerun

  # A new checkout, because the tests read the pages that the build has edited.
  test:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 40
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # some tests run earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@v8
        with:
          name: distributions
          path: ${{ runner.temp }}/dist
      - run: python -m pip install tox
      - run: python -m tox run -e quick --installpkg "$RUNNER_TEMP"/dist/*.whl

  publish:
    needs: test
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: distributions
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  # The site tells users to install from PyPI. Until an upload has succeeded, the name there may belong to someone else.
  site:
    needs: [build, publish]
    if: needs.build.outputs.site != ''
    runs-on: ubuntu-latest
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ needs.build.outputs.site }}
    permissions:
      id-token: write
      pages: write
    steps:
      - uses: actions/deploy-pages@v5
