"""File locks, durable files and owner-only files behave alike on every operating system."""

import errno
import os
import sys
import threading
from contextlib import ExitStack, suppress
from ctypes import c_uint32, c_void_p, c_wchar_p
from types import SimpleNamespace

import pytest

import coord
from coord._consensus.security.keys import generate
from coord._consensus.storage import position
from coord._platform import file_locks, files
from coord._platform.descriptors import Descriptors
from coord._settings.paths import expand_path, without_trailing_slash
from coord.transports import port_file
from coord.transports.address import parse_peer
from coord.transports.ipc import PathClaim
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.ported

windows = pytest.mark.skipif(sys.platform != "win32", reason="platform: a rule of Windows")
DESKTOP_FILES = (".DS_Store", "Thumbs.db", "Desktop.ini", "._identity.tmp")


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "zażółć 文件")


@pytest.fixture
def opened(path):
    """Return a function that opens `path` until the test ends."""

    def open_again(flags=os.O_RDWR | os.O_CREAT):
        descriptor = files.open_file(path, flags)
        stack.callback(os.close, descriptor)
        return descriptor

    with ExitStack() as stack:
        yield open_again


@pytest.mark.parametrize("held_shared", [False, True])
@pytest.mark.parametrize("wanted_shared", [False, True])
def test_only_shared_locks_coexist(opened, held_shared, wanted_shared):
    assert file_locks.try_lock(opened(), shared=held_shared)
    assert file_locks.try_lock(opened(os.O_RDONLY), shared=wanted_shared) == (held_shared and wanted_shared)


def test_a_lock_blocks_no_io_and_ends_when_its_file_is_closed(path, opened):
    other = opened()
    with open(path, "rb", opener=files.open_file) as holder:
        file_locks.lock(holder.fileno())
        files.write_at(other, b"data", 0)
        assert files.read_at(other, 100, 0) == b"data"
        with pytest.raises(BlockingIOError):
            file_locks.lock(other)
    assert file_locks.try_lock(other)


@windows
def test_no_lock_waits_for_the_system_to_clean_up_a_closed_file(tmp_path, path, opened, monkeypatch):
    other = opened()
    files.write_at(other, port_file.Port(path, 1, port_file.new_key()).encode(), 0)
    address = parse_peer(f"ipc://{tmp_path}/socket", "bind")
    (tmp_path / "socket.lock").write_text("A claim removes only an empty lock file.")
    close = os.close
    with ExitStack() as later, monkeypatch.context() as patch:
        patch.setattr(os, "close", lambda descriptor: later.callback(close, descriptor))
        owner = Descriptors()
        descriptor = owner.open(path, os.O_RDWR)
        file_locks.lock(descriptor)
        owner.close(descriptor)
        with pytest.raises(ConnectionRefusedError):
            port_file.read_port(path)
        assert file_locks.try_lock(other)
        for _ in range(2):
            PathClaim(address, "bind", private=True, key=port_file.new_key()).release()


def test_a_waiter_gets_the_lock_after_an_unlock(opened):
    holder = opened()
    file_locks.lock(holder)
    waiter = threading.Thread(target=file_locks.lock, args=[opened()], kwargs={"wait": True})
    waiter.start()
    waiter.join(0.05)
    assert waiter.is_alive()
    file_locks.unlock(holder)
    waiter.join(MAX_WAIT)
    assert not file_locks.try_lock(holder)


def test_io_is_binary_and_at_the_given_offset(opened):
    descriptor = opened()
    os.write(descriptor, b"\n\x1a")
    files.write_all(descriptor, [b"\r", memoryview(b"\n")], 4)
    files.sync(descriptor)
    assert files.read_at(descriptor, 100, 0) == b"\n\x1a\0\0\r\n"
    assert files.read_at(descriptor, 1, 4) == b"\r"
    assert files.read_at(descriptor, 1, 1 << 32) == b""
    assert not os.get_inheritable(descriptor)


def test_a_member_stores_its_data_without_pwritev(tmp_path, monkeypatch):
    if hasattr(os, "pwritev"):
        monkeypatch.delattr(os, "pwritev")
    with coord.Node(data_dir=tmp_path, registry=None) as node:
        node.config.put("key", 1, timeout=MAX_WAIT)
    with coord.Node(data_dir=tmp_path, registry=None) as node:
        assert node.config.get("key", linearizable=True, timeout=MAX_WAIT) == 1


def test_flags_and_errors_match_os_open(path, opened):
    with pytest.raises(FileNotFoundError) as caught:
        opened(os.O_RDONLY)
    assert caught.value.filename == path
    os.write(opened(), b"old")
    with pytest.raises(FileExistsError):
        opened(os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    with pytest.raises(ValueError, match="null"):
        files.open_file(path + "\0more", os.O_RDONLY)
    os.write(opened(os.O_WRONLY | os.O_TRUNC), b"a")
    os.write(opened(os.O_WRONLY | os.O_APPEND), b"b")
    assert os.read(opened(), 100) == b"ab"


def test_an_open_file_can_be_renamed_and_removed(tmp_path, path):
    target = tmp_path / "target"
    target.write_bytes(b"old")
    with open(path, "xb", opener=files.open_file) as file:
        files.replace(path, str(target))
        files.sync_directory(str(tmp_path))
        files.write_at(file.fileno(), b"newer", 0)
        with open(target, "rb", opener=files.open_file) as renamed:
            assert renamed.read() == b"newer"
        files.remove(str(target))
    assert not os.listdir(tmp_path)


@windows
@pytest.mark.parametrize("change", [files.replace, lambda _, target: files.remove(target)], ids=["replace", "remove"])
def test_a_change_waits_a_limited_time_for_a_reader(tmp_path, path, opened, monkeypatch, change):
    opened()
    target = tmp_path / "target"
    target.touch()
    with target.open("rb") as reader:
        with pytest.raises(PermissionError):
            change(path, str(target))
        monkeypatch.setattr("coord._platform.windows_files.time", SimpleNamespace(monotonic=lambda: 0))
        monkeypatch.setattr("coord._platform.windows_files.sleep", lambda _: reader.close())
        change(path, str(target))
    assert len(os.listdir(tmp_path)) == 1


def share_with_everyone(path, *, writable):
    if sys.platform == "win32":
        from coord._platform.windows_acl import current_user, security_attributes
        from coord._platform.windows_api import declare

        attributes = security_attributes(f"D:P(A;;FA;;;{current_user()})(A;;{'FA' if writable else 'FR'};;;WD)")
        set_security = declare("advapi32", "SetFileSecurityW", c_wchar_p, c_uint32, c_void_p)
        set_security(path, 4, attributes.contents.descriptor)  # DACL_SECURITY_INFORMATION
    else:
        os.chmod(path, 0o666 if writable else 0o644)


def test_a_new_key_is_private(path, opened):
    assert generate(path) == coord.Keys.load(path).public.hex()
    assert files.is_private(opened())
    assert files.is_write_protected(opened())


@pytest.mark.parametrize("writable", [False, True])
def test_a_key_that_others_can_read_is_refused(path, opened, writable):
    generate(path)
    share_with_everyone(path, writable=writable)
    assert files.is_write_protected(opened()) != writable
    with pytest.raises(coord.ConfigurationError, match=r"accessible to users other.* Run (chmod|icacls)"):
        coord.Keys.load(path)


def test_a_member_ignores_and_keeps_desktop_files(tmp_path):
    for name in DESKTOP_FILES:
        (tmp_path / name).touch()
    with coord.Node(data_dir=tmp_path, registry=None) as node:
        node.config.put("key", 1, timeout=MAX_WAIT)
    assert set(DESKTOP_FILES) < set(os.listdir(tmp_path))


def test_desktop_files_do_not_make_a_tilde_ambiguous(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "~").mkdir()
    (tmp_path / "~" / ".DS_Store").touch()
    assert expand_path("~") == os.path.expanduser("~")


@pytest.mark.posix
@pytest.mark.parametrize("code", [errno.ENOTSUP, errno.EINVAL, errno.ENOTTY, errno.EIO, errno.ENOSPC])
def test_fsync_replaces_f_fullfsync_only_after_a_refusal(tmp_path, opened, monkeypatch, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    synced = []
    monkeypatch.setattr("coord._platform.posix_files.fcntl", SimpleNamespace(F_FULLFSYNC=51, fcntl=fail))
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(os, "fsync", synced.append)
    is_failure = code in (errno.EIO, errno.ENOSPC)
    for sync, target in ((files.sync, opened()), (files.sync_directory, str(tmp_path))):
        if is_failure:
            with pytest.raises(OSError, match=os.strerror(code)):
                sync(target)
        else:
            sync(target)
    assert len(synced) == (0 if is_failure else 2)


def test_a_root_keeps_its_slash(tmp_path):
    root = f"{tmp_path.drive}/"
    assert without_trailing_slash(root) == root
    assert without_trailing_slash(f"{tmp_path}{os.sep}/") == str(tmp_path)


def test_a_128_bit_inode_does_not_look_like_a_restore(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", lambda _: SimpleNamespace(st_ino=1 << 127, st_uid=0))
        position.adopt(str(tmp_path))
    recorder = position.Recorder(str(tmp_path))
    assert recorder.advance(10**9)
    assert recorder.advance(10**9 + 1)


@pytest.mark.posix
def test_a_directory_in_place_of_a_file_leaks_no_descriptor(tmp_path):
    directory = tmp_path / "position"
    directory.mkdir()
    assert not position.is_copy(str(tmp_path))
    for descriptor in range(4096):
        with suppress(OSError):
            assert not os.path.samestat(os.fstat(descriptor), directory.stat())
