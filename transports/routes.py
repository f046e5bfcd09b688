"""Routes of encrypted connections. A route identifies one connection and its CURVE key, and is never reused.

libzmq's routing id is not enough, because a peer may choose the id of a connection that has closed. It would inherit
everything that is stored under that id, and receive the replies. A route therefore also contains the metadata that
libzmq attaches to each frame, which a peer cannot choose.
"""

import struct

import zmq

#: A marker, the key, the number of connections that had been accepted when the key was checked, and the file
#: descriptor. The routing id follows. Routes of direct connections never start with the marker.
_HEAD = struct.Struct(">c32sQi")
_MARKER = b"k"
_KEY = slice(1, 33)
_DESCRIPTOR = struct.Struct(">i")


def user_id(key: bytes, accepted: int) -> bytes:
    """Return the ZAP user id for a connection. libzmq attaches it to each frame of that connection."""
    return _HEAD.pack(_MARKER, key, accepted, 0)[: -_DESCRIPTOR.size].hex().encode()


def route_of(routing_id: bytes, frame: zmq.Frame, descriptor: int) -> bytes:
    """Return the route of the encrypted connection that delivered `frame`."""
    return bytes.fromhex(str(frame.get("User-Id"))) + _DESCRIPTOR.pack(descriptor) + routing_id


def key_in(route: bytes) -> bytes:
    """Return the public key in a route of a transport that has keys, or b"" for a direct connection."""
    return route[_KEY] if route.startswith(_MARKER) else b""


def connection_in(route: bytes) -> tuple[bytes, int, int] | None:
    """Return the routing id, the file descriptor and the count of accepted connections, or None for another route."""
    if not route.startswith(_MARKER):
        return None
    _, _, accepted, descriptor = _HEAD.unpack_from(route)
    return route[_HEAD.size :], descriptor, accepted
