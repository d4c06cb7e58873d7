---
# Swarm's own recommendations are named here, to leave out those of its dependencies.
- name: Install the recommended packages
  ansible.builtin.apt:
    name: [bzip2, git, wireguard-go, xz-utils]
    install_recommends: false
    update_cache: true

- name: Find the version
  ansible.builtin.import_tasks: version.yml

- name: Install the package from the node's sources
  ansible.builtin.apt:
    name: swarm-orchestrator={{ common_version }}
    install_recommends: false
  when: not common_packages

- name: Install the package from a file
  when: common_packages | length > 0
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ common_package_files[0] }}"
        dest: /var/cache/apt/archives/swarm-orchestrator.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/apt/archives/swarm-orchestrator.deb
        install_recommends: false
