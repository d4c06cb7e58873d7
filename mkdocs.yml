# `make docs` builds the site into dist/site. Neither that nor reading it needs a network.
site_name: Swarm
site_dir: dist/site
use_directory_urls: false
strict: true
validation: {omitted_files: warn, unrecognized_links: warn, anchors: warn}
theme:
  name: material
  font: false
  features: [navigation.sections]
markdown_extensions: [pymdownx.highlight, pymdownx.superfences, {toc: {permalink: true}}]
hooks: [tools/reference.py]
nav:
  - index.md
  - Begin: [tutorial.md, install.md, hosts.md, ansible.md, migration.md, lab.md]
  - Use: [features.md, services.md, defaults.md]
  - Operate: [operations.md, failures.md, daemon.md, upgrade.md, security.md]
  - Understand: [architecture.md, figures.md, scale.md]
  - Reference: [commands.md, options.md, labels.md, api.md]
