---
- name: Find a manager
  ansible.builtin.import_tasks: manager.yml

- name: Read the node
  ansible.builtin.command: "{{ common_swarm }} node inspect {{ common_node.NodeID }}"
  delegate_to: "{{ common_manager }}"
  register: common_before
  check_mode: false
  changed_when: false

# A label keeps the node's availability, so that a run that was interrupted can be repeated.
- name: Upgrade the node
  vars:
    common_spec: "{{ (common_before.stdout | from_json)[0].Spec }}"
    common_is_begun: "{{ 'ansible.upgrade' in common_spec.Labels }}"
    common_availability: "{{ common_spec.Labels['ansible.upgrade'] | default(common_spec.Availability) }}"
    common_order: "{{ common_spec.Labels['swarm.drain.order'] | default('') }}"
  when: common_version != common_installed or common_is_begun
  block:
    - name: Check that the swarm is healthy before starting
      ansible.builtin.include_tasks: healthy.yml
      when: not common_is_begun

    - name: Verify the unlock key before a manager restarts
      ansible.builtin.include_tasks: vault.yml
      when: common_role == 'manager' and common_cluster.Cluster.Spec.EncryptionConfig.AutoLockManagers

    - name: Mark the node
      ansible.builtin.include_tasks: change.yml
      vars:
        common_command: node update --label-add ansible.upgrade={{ common_availability }} {{ common_node.NodeID }}

    - name: Drain it
      ansible.builtin.include_tasks: drain.yml
      when: common_cluster.Nodes > 1

    - name: Install the new version
      ansible.builtin.include_tasks: install.yml
      when: not ansible_check_mode

    - name: Restart the daemon
      ansible.builtin.include_tasks: restart.yml

    - name: Restore the node's availability
      ansible.builtin.include_tasks: change.yml
      vars:
        common_command: >-
          node update --availability {{ common_availability }} --label-rm ansible.upgrade
          --label-add swarm.drain.order={{ common_order | default('stop-first', true) }}
          {{ '' if common_order else '--label-rm swarm.drain.order' }} {{ common_node.NodeID }}

    - name: Check that the swarm is healthy before continuing
      ansible.builtin.include_tasks: healthy.yml
