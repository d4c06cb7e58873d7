---
common_swarm: swarm --context default
# The template is Go's.
common_info: !unsafe "swarm --context default info --format '{{json .Swarm}}'"  # noqa: jinja[spacing]
common_hosts: "{{ groups.managers + groups.workers | default([]) }}"
common_addresses: "{{ common_hosts | swarm_addresses(hostvars) }}"
common_role: "{{ 'manager' if inventory_hostname in groups.managers else 'worker' }}"
common_has_systemd: "{{ ansible_facts.service_mgr == 'systemd' }}"
common_retries: "{{ [common_wait_seconds | int // 2, 1] | max }}"
common_node_ports: [2377-2378/tcp, 4789-4791/udp]
common_public_ports: >-
  {{ [(ansible_port | default(22)) ~ '/tcp'] | union(common_ssh_ports) | union(common_open_ports) | sort }}
common_ssh_ports: "{{ common_login.stdout | regex_findall('port=([0-9]+/tcp)') }}"
# The daemon's own links, on which its own rules decide.
common_links: [gwbr, swmesh, swtun, swtu2, swpx, swpe]
common_architecture_files: >-
  {{ query('fileglob', [inventory_dir, common_packages, 'swarm-orchestrator_*_' ~ common_architecture ~ '.deb'] | path_join) }}
# A file with the name of another release is the last choice: before 0.3 it fitted only that one.
common_package_files: >-
  {{ common_architecture_files | select('search', '([0-9]|~' ~ ansible_facts.distribution_release ~ ')_[a-z0-9]+[.]deb$')
     | list or common_architecture_files }}
common_architecture: "{{ {'x86_64': 'amd64', 'aarch64': 'arm64'}[ansible_facts.architecture] }}"
