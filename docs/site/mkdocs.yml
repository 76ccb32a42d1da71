# The site that `make docs` builds from the Markdown files of this repository. It needs nothing from other hosts, and works from a
# folder as well as from a web server.
site_name: Decoupled DiLoCo
docs_dir: ../../build/docs/pages
site_dir: ../../build/docs/site
use_directory_urls: false
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.top, search.highlight, search.suggest, content.code.copy, toc.follow, toc.integrate]
  palette: {primary: blue grey}
  icon: {logo: material/call-merge}
plugins: [search, offline]
extra_css: [extra.css]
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
- Get started:
  - docs/install.md
  - docs/quickstart.md
  - docs/architecture.md
- Walkthroughs:
  - docs/walkthroughs/lora.md
  - docs/walkthroughs/scavenge.md
  - docs/walkthroughs/spot.md
  - docs/walkthroughs/eks.md
  - docs/walkthroughs/gke.md
  - docs/walkthroughs/spot-7b.md
  - docs/walkthroughs/recover.md
  - docs/walkthroughs/region.md
  - docs/walkthroughs/upgrade.md
- Adapt your script:
  - docs/pytorch.md
  - docs/frameworks.md
  - docs/jax.md
  - docs/built-in-trainer.md
- Run a job:
  - docs/kubernetes.md
  - docs/operations.md
  - docs/sites.md
  - docs/checkpoints.md
- Watch and fix:
  - docs/dashboard.md
  - docs/troubleshooting.md
- Plan:
  - docs/capacity-planning.md
  - docs/quality.md
- Reference:
  - docs/job-reference.md
  - docs/pytorch-reference.md
  - docs/kubernetes-reference.md
  - docs/network-reference.md
  - docs/operations-reference.md
  - docs/artifacts.md
  - docs/results.md
  - docs/environment.md
  - docs/reference/python.md
  - docs/reference/c.md
  - docs/reference/commands.md
  - docs/reference/metrics.md
  - SECURITY.md
  - docs/compatibility.md
  - CHANGELOG.md
- For contributors:
  - CONTRIBUTING.md
  - docs/internals.md
  - docs/algorithm.md
  - docs/protocol.md
  - docs/tape.md
  - docs/debugging.md
  - docs/releasing.md
  - tests/README.md
  - tests/cluster/README.md
  - tests/install/README.md
  - tests/bench/README.md
  - tests/bench/goals.md
  - tests/experiment/README.md
  - sim/forecast/README.md
  - release/README.md
  - release/images/README.md
