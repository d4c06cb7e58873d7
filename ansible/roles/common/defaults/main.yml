---
# An inventory sets the variables that begin with swarm_. Paths are on the operator's machine, and
# relative ones begin at the inventory.

# The IP address by which nodes reach this one.
common_address: "{{ swarm_address | default(ansible_host | default(inventory_hostname)) }}"
# A directory with the results of `make deb`. Without it, the package comes from the node's apt sources.
common_packages: "{{ swarm_packages | default('') }}"
# Users who may use the daemon, which is as good as being root. Missing ones are created.
common_users: "{{ swarm_users | default([]) }}"
# The content of /etc/swarm/swarmd.toml, as in {metrics-addr: "10.0.0.1:9323"}.
common_options: "{{ swarm_options | default({}) }}"
# Lines for the section [Service] of swarmd.service, as in ["Environment=HTTPS_PROXY=http://proxy:3128"].
common_unit_lines: "{{ swarm_unit_lines | default([]) }}"
# All labels of the node. Without the variable they are left alone.
common_labels: "{{ swarm_labels | default(none) }}"

# nftables, firewalld, or none.
common_firewall: "{{ swarm_firewall | default('nftables') }}"
# Ports of the machine's own programs that stay open besides SSH, as in ["9100/tcp"].
common_open_ports: "{{ swarm_open_ports | default([]) }}"
# Networks from which clients with a certificate may reach the managers.
common_client_networks: "{{ swarm_client_networks | default([]) }}"

# Whether managers need a key after each start. Without the variable it is left as it is.
common_autolock: "{{ swarm_autolock | default(none) }}"
# The file in which that key is kept, encrypted with the password of the vault.
common_key_file: "{{ [inventory_dir, swarm_key_file | default('unlock-key.vault')] | path_join }}"

# The public key for backups (swarm backup-key). With it, managers also make backups by schedule.
common_backup_recipient: "{{ swarm_backup_recipient | default('') }}"
common_backup_schedule: "{{ swarm_backup_schedule | default('daily') }}"
common_backup_keep: "{{ swarm_backup_keep | default(14) }}"

# How long a drain may take, and about how long the cluster may take to become healthy.
common_wait_seconds: "{{ swarm_wait_seconds | default(300) }}"
# start-first, or stop-first where tasks have no other node to go to.
common_drain_order: "{{ swarm_drain_order | default('start-first') }}"
