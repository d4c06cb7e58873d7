---
- name: Fetch the join token
  ansible.builtin.command: "{{ common_swarm }} join-token --quiet {{ common_role }}"
  delegate_to: "{{ common_manager }}"
  register: common_token
  no_log: true
  changed_when: false

- name: Join
  ansible.builtin.import_tasks: secretly.yml
  vars:
    common_command: >-
      join --token - --advertise-addr {{ common_address }}
      {{ (common_cluster.RemoteManagers | selectattr('NodeID', 'eq', common_cluster.NodeID) | first).Addr }}
    common_input: "{{ common_token.stdout }}"

- name: Inspect the node again
  ansible.builtin.import_tasks: look.yml
