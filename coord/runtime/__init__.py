"""The backends behind `coord.Node`, `coord.connect` and `coord.open`."""
