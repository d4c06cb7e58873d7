---
# Brings all nodes to the version in swarm_packages, or to the newest of their apt sources.
- name: Compare the versions
  hosts: managers:workers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Gather facts
      ansible.builtin.import_role:
        name: common
        tasks_from: facts

    - name: Update the apt cache
      ansible.builtin.apt:
        update_cache: true
      when: not common_packages
      changed_when: false

    - name: Find the versions
      ansible.builtin.import_role:
        name: common
        tasks_from: version

    - name: Compare them
      ansible.builtin.command: dpkg --compare-versions {{ common_version | quote }} ge {{ common_installed | quote }}
      register: comparison
      check_mode: false
      changed_when: false
      failed_when: false

    - name: Refuse a downgrade
      ansible.builtin.assert:
        that: comparison.rc == 0
        fail_msg: "{{ common_version }} is older than the installed {{ common_installed }}. Provide a newer package."
        quiet: true

    - name: Unlock a manager that an interrupted run has left locked
      ansible.builtin.import_role:
        name: common
        tasks_from: unlock

- name: Upgrade one node at a time, managers first
  hosts: managers:workers
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upgrade the node
      ansible.builtin.import_role:
        name: common
        tasks_from: upgrade
