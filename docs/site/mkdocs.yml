# The site that `make docs` builds from the Markdown files of this repository. It needs nothing from other hosts, and works from a
# folder as well as from a web server.
site_name: Decoupled DiLoCo
docs_dir: ../../build/docs/pages
site_dir: ../../build/docs/site
use_directory_urls: false
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.top, search.highlight, search.suggest, content.code.copy, toc.follow]
  palette: {primary: blue grey}
  icon: {logo: material/call-merge}
plugins: [search, offline]
extra:
  polyfills: [iframe-worker.js]
  generator: false
markdown_extensions:
- tables
- pymdownx.superfences
- toc: {permalink: true}
validation:
  nav: {omitted_files: info, not_found: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav: # reference.py generates docs/reference.
- Overview: README.md
- Concepts:
  - docs/architecture.md
  - docs/algorithm.md
  - docs/slow-links.md
  - docs/sites.md
  - docs/failures.md
  - SECURITY.md
  - docs/compatibility.md
  - docs/internals.md
- Tasks:
  - docs/quickstart.md
  - docs/built-in-trainer.md
  - docs/install.md
  - docs/pytorch.md
  - docs/accelerators.md
  - docs/trainers.md
  - docs/torchtitan.md
  - docs/nanochat.md
  - docs/pytorch-data.md
  - docs/jax.md
  - docs/nnx.md
  - docs/pytorch-reference.md
  - docs/data.md
  - docs/kubernetes.md
  - docs/submit.md
  - docs/audit.md
  - docs/operations.md
  - docs/dashboard.md
  - docs/checkpoints.md
  - docs/capacity-planning.md
  - docs/troubleshooting.md
  - docs/debugging.md
- Reference:
  - docs/job-reference.md
  - docs/kubernetes-reference.md
  - docs/operations-reference.md
  - docs/reference/python.md
  - docs/reference/c.md
  - docs/reference/commands.md
  - docs/reference/metrics.md
  - docs/protocol.md
  - docs/tape.md
  - docs/results.md
  - docs/quality.md
  - docs/environment.md
  - CHANGELOG.md
- Contributing:
  - CONTRIBUTING.md
  - tests/README.md
  - tests/bench/README.md
  - tests/cluster/README.md
  - images/README.md
