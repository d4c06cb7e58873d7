---
- name: Wait until the node is ready and, if a manager, reachable
  ansible.builtin.command: "{{ common_swarm }} node inspect {{ common_node.NodeID }}"
  delegate_to: "{{ common_manager }}"
  register: common_ready
  vars:
    common_seen: "{{ (common_ready.stdout | from_json)[0] }}"
  until: >-
    'not found' in common_ready.stderr or common_ready.rc == 0 and common_seen.Status.State == 'ready'
    and (common_seen.Spec.Role == 'worker' or common_seen.ManagerStatus.Reachability | default('') == 'reachable')
  retries: "{{ common_retries }}"
  delay: 1
  check_mode: false
  changed_when: false
