"""A data directory inside the application's checkout must not end up in its repository."""

import subprocess

import coord


def test_git_ignores_the_data_directory(tmp_path):
    def git(*arguments):
        return subprocess.run(["git", *arguments], cwd=tmp_path, check=True, capture_output=True, text=True).stdout

    git("init")
    with coord.open(data_dir=tmp_path / "data", registry=None) as here:
        here.config["k"] = 1
        assert git("status", "--porcelain") == ""


def test_a_directory_that_was_emptied_except_for_hidden_files_is_reused(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None) as here:
        here.config["k"] = 1
    subprocess.run("rm -r ./*", shell=True, cwd=tmp_path, check=True)
    assert (tmp_path / ".gitignore").exists()
    with coord.open(data_dir=tmp_path, registry=None) as here:
        assert "k" not in here.config
