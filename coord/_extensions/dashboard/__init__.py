"""The data and the actions of the dashboard. `coord.metrics.pages` and `coord.contrib.dashboard` serve them."""
