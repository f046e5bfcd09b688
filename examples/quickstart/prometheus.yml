# docs/guides/prometheus.md explains how to run Prometheus with this file.

global:
  # These intervals are short so that you see a change quickly. In production, up to a minute is enough.
  scrape_interval: 2s
  evaluation_interval: 5s

rule_files:
  # Create this file first, because Prometheus ignores a missing one: coord monitoring rules > coord-rules.yml
  - coord-rules.yml

scrape_configs:
  - job_name: coord
    honor_labels: true  # the alerts need coord's own labels, such as `group` and `node`
    static_configs:
      - targets: ["127.0.0.1:9464"]  # one target per machine, however many workers it has
