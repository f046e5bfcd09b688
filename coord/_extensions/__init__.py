"""The optional parts: jobs, transactions, registers, the recipes and the dashboard. They build on `coord._features`."""
