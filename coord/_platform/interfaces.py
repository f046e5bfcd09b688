"""Lists the addresses of this machine."""

import io
import ipaddress
import os
import socket
import sys

from coord._platform.interrupts import ignoring

if sys.platform == "linux":
    import fcntl

#: Linux's request for the IPv4 address of an interface.
_SIOCGIFADDR = 0x8915
_IPV6_ADDRESSES = "/proc/net/if_inet6"


def interface_addresses() -> list[str]:
    """Return the addresses of this machine's network interfaces, excluding loopback and link-local addresses.

    The list is empty on systems other than Linux.
    """
    packed: list[bytes] = []
    if sys.platform == "linux":
        with ignoring(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            for _, name in socket.if_nameindex():
                with ignoring(OSError):  # the interface has no IPv4 address
                    packed.append(fcntl.ioctl(probe, _SIOCGIFADDR, os.fsencode(name).ljust(40, b"\0"))[20:24])
        with ignoring(OSError), io.open(_IPV6_ADDRESSES, "rb") as file:
            packed += [bytes.fromhex(line[:32].decode()) for line in file]
    found = dict.fromkeys(map(ipaddress.ip_address, packed))
    return [str(address) for address in found if not address.is_loopback and not address.is_link_local]
