---
- name: Query apt for the versions
  ansible.builtin.command: env LC_ALL=C apt-cache policy swarm-orchestrator
  register: common_policy
  check_mode: false
  changed_when: false

- name: Check that there is a package
  ansible.builtin.assert:
    that: (common_package_files | length == 1) if common_packages else (common_policy.stdout is search('Candidate. [0-9]'))
    fail_msg: >-
      Set swarm_packages to a directory with exactly one package for {{ common_architecture }},
      which `make deb ARCH={{ common_architecture }}` builds, or provide it in the node's apt sources.
    quiet: true

- name: Record the versions
  ansible.builtin.set_fact:
    common_installed: "{{ common_policy.stdout | regex_search('(?<=Installed: ).*') }}"
    common_version: >-
      {{ (common_package_files[0] | basename).split('_')[1] if common_packages
         else common_policy.stdout | regex_search('(?<=Candidate: ).*') }}
