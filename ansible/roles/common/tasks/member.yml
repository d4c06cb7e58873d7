---
- name: Join the swarm
  ansible.builtin.include_tasks: join.yml
  when: common_node.LocalNodeState == 'inactive'

- name: Update the node to match the inventory
  when: common_node.LocalNodeState not in ['inactive', 'locked']
  block:
    - name: Wait for the node
      ansible.builtin.import_tasks: ready.yml

    - name: Set its role and labels
      ansible.builtin.include_tasks: change.yml
      vars:
        common_options_of_node: "{{ (common_ready.stdout | from_json)[0].Spec | swarm_node_changes(common_role, common_labels) }}"
        common_command: node update {{ common_options_of_node | map('quote') | join(' ') }} {{ common_node.NodeID }}
      when: common_options_of_node | length > 0

    # Unlike a handler, this is not forgotten when a run is interrupted.
    - name: Look for configuration that is newer than the daemon
      ansible.builtin.command: >-
        find /etc/swarm /etc/systemd ( -name swarmd.toml -o -path */swarmd.service.d/* ) -newer /run/swarm/swarmd.pid
      register: common_newer
      check_mode: false
      changed_when: false
