"""Type checkers do not see `coord._platform.old_paths`, so this stub declares the old path that the manual named."""
