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
  - Overview: index.md
  - Getting started: [tutorial.md, features.md, install.md, hosts.md, ansible.md, lab.md]
  - Migration: [migration.md, traefik.md, defaults.md, differences.md]
  - User guide:
      - services.md
      - stacks.md
      - variables.md
      - git.md
      - networking.md
      - proxy.md
      - forward-auth.md
      - routing.md
      - certificates.md
      - secrets.md
      - volumes.md
      - replicated-volumes.md
      - images.md
      - build.md
      - dockerfile.md
      - build-cache.md
      - ci.md
      - cluster-images.md
      - placement.md
      - containers.md
      - other-nodes.md
      - web.md
      - cli.md
  - Registry: [registry.md, registry-storage.md, scanning.md, signing.md]
  - Teams: [access.md, sign-in.md, identity-providers.md, access-containers.md, access-images.md, service-accounts.md]
  - Administration:
      - operations.md
      - backups.md
      - database-backups.md
      - recovery.md
      - alerts.md
      - monitoring.md
      - disk-space.md
      - history.md
      - audit.md
      - troubleshooting.md
      - failures.md
      - daemon.md
      - upgrade.md
      - security.md
  - Reference: [commands.md, options.md, labels.md, limits.md, api.md, endpoints.md]
  - Design and performance: [architecture.md, figures.md, scale.md, private-apis.md]
