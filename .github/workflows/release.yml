# Builds the wheel, the sdist and the manual for a version tag. It publishes to PyPI only after the repository's owner
# has followed the steps in docs/internals/releasing.md.
# PyPI identifies the publisher by this file's name and the environment's.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Check that the tag matches the version
        run: |
          version=$(python -c 'import runpy; print(runpy.run_path("coord/_version.py")["__version__"])')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag $GITHUB_REF_NAME does not match the version $version in coord/_version.py."
            exit 1
          fi
      - run: python -m pip install tox
      - run: python -m tox -e package,docs
      # upload-artifact skips hidden directories.
      - run: mv .tox/package/tmp/dist .tox/docs/tmp/html "$RUNNER_TEMP"
      - uses: actions/upload-artifact@v7
        with:
          name: distributions
          path: ${{ runner.temp }}/dist
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        with:
          name: manual
          path: ${{ runner.temp }}/html
          if-no-files-found: error

  # A separate job, so that the build and its dependencies cannot request a token for PyPI.
  publish:
    needs: build
    if: vars.PUBLISH_TO_PYPI == 'true'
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
