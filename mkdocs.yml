# The manual as a site: `pip install '.[docs]'`, then `mkdocs serve` or `mkdocs build`.
site_name: redraft
site_description: A Redis-compatible server that is sharded, replicated and linearizable.
site_dir: build/site
strict: true
hooks: [docs/theme/hooks.py]
exclude_docs: |
  theme/*.py
  internals/*.py
  reference/*.py
  __pycache__/
not_in_nav: /repository/
watch: [README.md, CHANGELOG.md, CONTRIBUTING.md]
extra_css: [theme/style.css]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # the site loads nothing from other hosts
  logo: images/logo.svg
  favicon: images/logo.svg
  features:
    - navigation.tabs
    - navigation.sections
    - navigation.footer
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: teal
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: teal
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

plugins:
  - search

markdown_extensions:
  - tables
  - pymdownx.highlight:
      pygments_lang_class: true
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the anchors of GitHub

nav:
  - Start:
      - Overview: README.md
      - start/install.md
      - start/tutorial.md
      - start/concepts.md
      - start/guarantees.md
      - start/comparison.md
  - Using:
      - using/clients.md
      - using/tested-clients.md
      - using/java.md
      - using/transactions.md
      - using/queues.md
      - using/growth.md
      - using/errors.md
      - using/recipes.md
      - using/scripting.md
      - using/caching.md
      - using/changes.md
      - using/json.md
      - using/bloom.md
      - using/search.md
      - using/langgraph.md
      - using/python-testing.md
  - Operating:
      - Deploy:
          - operating/sizing.md
          - operating/production.md
          - operating/cluster.md
          - operating/running.md
          - operating/processes.md
          - operating/localities.md
          - operating/load-balancer.md
          - operating/containers.md
          - operating/kubernetes.md
          - operating/security.md
          - operating/tls.md
          - operating/audit.md
          - operating/encryption.md
      - Maintain:
          - operating/import-export.md
          - operating/backup.md
          - operating/standby.md
          - operating/object-storage.md
          - operating/monitoring.md
          - operating/controller.md
          - operating/upgrading.md
          - operating/verify.md
      - Troubleshoot:
          - operating/runbooks.md
          - operating/recovery.md
          - operating/diagnostics.md
  - Reference:
      - reference/commands.md
      - reference/commands-differences.md
      - reference/configuration.md
      - reference/cli.md
      - reference/ports.md
      - reference/clients.md
      - reference/clocks.md
      - reference/limits.md
      - reference/backups.md
      - reference/import-export.md
      - reference/metrics.md
      - reference/health-checks.md
      - reference/data-directory.md
      - reference/change-streams.md
      - reference/json-paths.md
      - reference/search-queries.md
      - reference/search-aggregation.md
      - reference/performance.md
      - reference/long-runs.md
  - Internals:
      - internals/tour.md
      - internals/architecture.md
      - internals/batching.md
      - Cluster:
          - internals/transactions.md
          - internals/slot-migration.md
          - internals/splits.md
          - internals/crash-loops.md
          - internals/topology.md
          - internals/clocks.md
          - internals/controller.md
          - internals/peer-protocol.md
          - internals/scale.md
      - Commands:
          - internals/data-types.md
          - internals/scripts.md
          - internals/delegation.md
          - internals/local-reads.md
          - internals/messaging.md
          - internals/change-streams.md
          - internals/search.md
      - Storage:
          - internals/engines.md
          - internals/log.md
          - internals/snapshots.md
          - internals/disk-space.md
          - internals/backup.md
          - internals/standby.md
      - Correctness:
          - internals/rules.md
          - internals/simulation.md
          - internals/testing.md
      - internals/releasing.md
  - Changelog: repository/CHANGELOG.md
  - Contributing: repository/CONTRIBUTING.md
