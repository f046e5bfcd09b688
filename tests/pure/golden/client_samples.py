"""One sample of each message between a client and a member, with every field different from its default."""

from coord._consensus.machine import replies
from coord._consensus.raft.batch import encode_entry
from coord._consensus.wire.client_messages import (
    BYTES,
    CLIENT,
    GONE,
    HELD,
    LATE,
    OVER,
    SUBMIT,
    WAITING,
    Alive,
    Attach,
    AttachResponse,
    Busy,
    Bye,
    CommandResults,
    Declined,
    FromClient,
    FromMember,
    Hello,
    HolderUpdate,
    InlineQueryRequest,
    InlineSubmit,
    LeaderUpdate,
    LockUpdate,
    LongQueryRequest,
    Observe,
    QueryRequest,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Replies,
    Submit,
    Taken,
    Unwatch,
    WatchAck,
    WatchRequest,
    WatchUpdate,
    Welcome,
    owner_of,
)
from coord._consensus.wire.frame import Identity, fingerprint

FOUNDING = fingerprint("orders", ["a", "b", "c"])
CLIENT_IDENTITY = Identity(owner_of("web", 0xAB12CD), 0xAB12CD, FOUNDING, 0x9999)
HOME = Identity("a", 0x1111, FOUNDING, 0x9999)
SESSION = 0xFFFF_0000_FFFF_0000
MEMBERS = [("a", "tcp://10.0.0.1:7400", True), ("b", "ipc:///b", False)]

FROM_CLIENT: dict[str, FromClient] = {
    "hello": Hello(0xFEDC << 48, CLIENT),
    "alive": Alive("f848228f-17be-4850-957b-7190108e0536/4026531836", 4711, 241095),
    "bye": Bye(),
    "submit": Submit(0xABCD << 48, 7, [encode_entry(b"one"), encode_entry(b"")]),
    "attach": Attach(SESSION, 90, [5, 6]),
    "renew": Renew(SESSION, 77),
    "long ask": LongQueryRequest(9, "register", (1, 3, "rname", b"\x01", -1), False, 0, 2_500),
    "ask": QueryRequest(9, "range", ("db/", "", 12, True, b"\x00"), True, 90, 2_500),
    "watch": WatchRequest(3, "db/é", (12, "db/a", True)),
    "observe": Observe(4, "leader"),
    "seen": WatchAck(3, (13, "", False)),
    "unwatch": Unwatch(3),
    "side submit": InlineSubmit(SESSION, encode_entry(b"one")),
    "side ask": InlineQueryRequest(9, "get", ("db/a",), True, 90, 2_500, SESSION),
}
FROM_HOME: dict[str, FromMember] = {
    "welcome": Welcome(0xFEDC << 48, CLIENT, "b", 5, MEMBERS, 1, {"session_ttl": 10_000_000_000, "max": 7}, 90),
    "leader": LeaderUpdate("b", 6, MEMBERS),
    "taken": Taken(0xABCD << 48, 9, True),
    "replies": Replies(SESSION, 91, [(0, (replies.OK, 5, 0)), (6, (replies.CONFLICT, "k", (b"v", 6, 6, 1, 0, 0)))]),
    "attached": AttachResponse(
        SESSION, 92, OVER, [(7, (replies.GRANTED, 99, 0))], [(7, HELD, 99, 2, True), (8, WAITING, 0, 0, False)], 1, True
    ),
    "lock news": LockUpdate(SESSION, 92, 93, [(7, GONE, 0, 0, False)]),
    "renewed": Renewed(SESSION, 77, True, 123_000, 93),
    "answer": QueryResponse(9, 94, LATE, (1, "text", b"bytes", None, True, (-1, ()))),
    "changes": WatchUpdate(
        3,
        (12, "", False),
        (14, "db/b", False),
        [("db/a", b"\x01v", 13, 12, 2, SESSION, 99), ("db/b", None, 14, 0, 0, 0, 0)],
    ),
    "sighted": HolderUpdate(4, 95, ("web~00ab12cd", 99, b"host", 1_000)),
    "busy": Busy(SUBMIT, 0xABCD << 48, BYTES),
    "renewed with age": RenewedWithAge(SESSION, 77, True, 123_000, 93, 2_000_000),
    "outcomes": CommandResults(
        SESSION, 93, 92, [(7, HELD, 99, 0, False)], [(7, (replies.GRANTED, 99, 0))], 0xABCD << 48, 9
    ),
    "declined": Declined(0xFEED << 48, "it is a spare", True, 0xBEEF << 48, ["tcp://10.0.0.1:7400"]),
}
