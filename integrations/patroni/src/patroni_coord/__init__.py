"""A Patroni DCS that needs no etcd. The Patroni processes run the members of a coord group themselves."""

from importlib.util import find_spec

if find_spec("coord") is None:
    raise ImportError("patroni-coord needs coord, which is not installed. Run `pip install .` in a clone of coord.")
