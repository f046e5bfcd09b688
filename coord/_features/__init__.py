"""The features: one module or package for each kind of handle. `coord._features.calls` sends their requests."""
