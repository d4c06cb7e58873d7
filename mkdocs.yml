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
hooks: [tools/site_links.py]
nav:
  - Overview: index.md
  - guarantees.md
  - Guides:
      - tutorial.md
      - guides/first-server.md
      - guides/three-servers.md
      - guides/git.md
      - guides/ci.md
      - guides/migrations.md
      - guides/staging.md
      - guides/team.md
      - guides/server-died.md
      - guides/all-servers-died.md
      - guides/upgrade.md
      - guides/from-docker-swarm.md
  - Topics:
      - Setting up: [install.md, hosts.md, ansible.md, daemon.md, lab.md]
      - Clients: [cli.md, web.md, api.md]
      - Applications: [services.md, compose.md, stacks.md, git.md, templates.md, secrets.md, consequences.md, placement.md, containers.md]
      - Networks: [proxy.md, certificates.md, networking.md]
      - Data: [volumes.md, replicated-volumes.md, backups.md, backup-targets.md, backup-drills.md]
      - Images: [images.md, build.md, registry.md, scanning.md, signing.md]
      - Users: [access.md, sign-in.md, audit.md, security.md]
      - Running a cluster: [troubleshooting.md, operations.md, alerts.md, monitoring.md, disk-space.md, failures.md]
      - Coming from Docker: [differences.md, traefik.md]
      - Size and speed: [scale.md, figures.md, architecture.md]
  - Reference:
      - reference/commands.md
      - reference/options.md
      - reference/labels.md
      - reference/compose-keys.md
      - reference/alerts.md
      - reference/limits.md
      - reference/endpoints.md
