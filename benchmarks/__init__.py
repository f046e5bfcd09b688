"""Benchmarks that compare coord with other systems on one machine, under the same load. See benchmarks/README.md."""
