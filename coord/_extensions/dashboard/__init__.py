"""The data of the status page and the admin page, and the admin page's actions.

`coord.metrics.pages` and `coord.contrib.dashboard` serve them.
"""
