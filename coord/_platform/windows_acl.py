"""Creates and checks the access control lists (ACLs) of owner-only files on Windows."""

import ctypes
import msvcrt
import struct
import sys
from ctypes import byref
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID, LPWSTR
from functools import cache
from typing import TYPE_CHECKING

assert sys.platform == "win32" or not TYPE_CHECKING

from coord._platform.windows_api import close_handle, declare  # noqa: E402

_open_token = declare("advapi32", "OpenProcessToken", HANDLE, DWORD, LPVOID)
_read_token = declare("advapi32", "GetTokenInformation", HANDLE, DWORD, LPVOID, DWORD, LPVOID)
_format_sid = declare("advapi32", "ConvertSidToStringSidW", LPVOID, LPVOID)
_parse = declare("advapi32", "ConvertStringSecurityDescriptorToSecurityDescriptorW", LPCWSTR, DWORD, LPVOID, LPVOID)
_read_security = declare("advapi32", "GetSecurityInfo", HANDLE, DWORD, DWORD, *[LPVOID] * 5, result=DWORD)
_free = declare("kernel32", "LocalFree", LPVOID, result=None)

_CURRENT_PROCESS = -1
_TOKEN_QUERY = 8
_TOKEN_USER = 1
_SDDL_REVISION = 1
_FILE_OBJECT = 1
_OWNER_AND_ACL = 5
#: The header of an ACL, with its number of entries.
_ACL = struct.Struct("<4xH2x")
#: The type, size and permissions of an entry. A security identifier (SID) follows.
_ENTRY = struct.Struct("<BxHI")
#: The types of the entries that grant access to a file, always or under a condition.
_GRANTS = (0, 9)
_EVERYONE = "S-1-1-0"
#: SYSTEM and Administrators, who can take over any file, and the alias for the owner, who is checked separately.
_TRUSTED = ("S-1-5-18", "S-1-5-32-544", "S-1-3-4")
#: GENERIC_READ and FILE_READ_DATA.
READ = 0x8000_0001
#: GENERIC_WRITE, GENERIC_ALL, WRITE_OWNER, WRITE_DAC, DELETE, FILE_APPEND_DATA and FILE_WRITE_DATA.
WRITE = 0x500D_0006


class _SecurityAttributes(ctypes.Structure):
    _fields_ = (("size", DWORD), ("descriptor", LPVOID), ("inherit_handle", BOOL))


@cache
def owner_only(*, is_directory: bool) -> object:
    """Return security attributes that admit only this user, and inherit nothing from the parent."""
    user = current_user()
    inheritance = "OICI" if is_directory else ""
    return security_attributes(f"O:{user}D:P(A;{inheritance};FA;;;{user})")


def security_attributes(sddl: str) -> object:
    """Return a pointer to SECURITY_ATTRIBUTES for a descriptor in SDDL notation. The memory is never freed."""
    descriptor = LPVOID()
    _parse(sddl, _SDDL_REVISION, byref(descriptor), None)
    return ctypes.pointer(_SecurityAttributes(ctypes.sizeof(_SecurityAttributes), descriptor, False))


@cache
def current_user() -> str:
    """Return the SID of this process's user."""
    token = HANDLE()
    _open_token(_CURRENT_PROCESS, _TOKEN_QUERY, byref(token))
    try:
        user = (LPVOID * 32)()  # starts with a pointer to the SID, which follows and has at most 68 bytes
        _read_token(token, _TOKEN_USER, user, ctypes.sizeof(user), byref(DWORD()))
        return _sid_at(user[0])
    finally:
        close_handle(token)


def others_with(permissions: int, descriptor: int) -> list[str]:
    """Return the SIDs of other users and groups that own the open file, or are granted any of `permissions`."""
    owner = LPVOID()
    acl = LPVOID()
    memory = LPVOID()
    handle = msvcrt.get_osfhandle(descriptor)
    if code := _read_security(
        handle, _FILE_OBJECT, _OWNER_AND_ACL, byref(owner), None, byref(acl), None, byref(memory)
    ):
        raise ctypes.WinError(code)
    try:
        if not owner.value or not acl.value:  # as on FAT
            return [_EVERYONE]
        found = {_sid_at(owner.value)}
        (count,) = _ACL.unpack(ctypes.string_at(acl.value, _ACL.size))
        address = acl.value + _ACL.size
        for _ in range(count):
            kind, size, granted = _ENTRY.unpack(ctypes.string_at(address, _ENTRY.size))
            if kind in _GRANTS and granted & permissions:
                found.add(_sid_at(address + _ENTRY.size))
            address += size
        return sorted(found - {current_user(), *_TRUSTED})
    finally:
        _free(memory)


def _sid_at(address: int | None) -> str:
    text = LPWSTR()
    _format_sid(address, byref(text))
    try:
        return str(text.value)
    finally:
        _free(text)
