"""The file by which Patroni finds coord. It belongs to the distribution patroni-coord."""

from patroni_coord.store import Store

Coord = Store
