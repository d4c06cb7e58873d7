---
- name: Look for the package
  ansible.builtin.stat:
    path: /usr/bin/swarmd
  register: common_program

- name: Skip a machine that does not have it
  ansible.builtin.meta: end_host
  when: not common_program.stat.exists

- name: Inspect the node
  ansible.builtin.import_tasks: unlock.yml

- name: Remove the node from the swarm
  when: common_node.LocalNodeState != 'inactive'
  block:
    - name: List the nodes
      ansible.builtin.import_tasks: nodes.yml

    - name: Drain and remove it, unless an interrupted run has done so
      ansible.builtin.include_tasks: "{{ common_step }}"
      vars:
        common_forgotten: ["{{ common_node.NodeID }}"]
      loop: [drain.yml, forget.yml]
      loop_control:
        loop_var: common_step
      when: common_node.NodeID in common_nodes.stdout

    - name: Leave the swarm
      ansible.builtin.command: "{{ common_swarm }} leave"
      register: common_leave
      # A former manager may not know yet that it is none.
      until: ansible_check_mode or common_leave.rc == 0
      retries: 8
      delay: 2
      changed_when: true

- name: Gather facts
  ansible.builtin.import_tasks: facts.yml

- name: Stop the timer of backups
  ansible.builtin.systemd_service:
    name: swarm-backup.timer
    state: stopped
    enabled: false
  when: common_has_systemd

- name: Stop cron's backups
  ansible.builtin.file:
    path: /etc/cron.daily/swarm-backup
    state: absent

# The firewall stays, since the machine would be open without it.
- name: Purge the package
  when: swarm_purge | default(false) | bool
  block:
    - name: Preseed the debconf question about the node's state
      ansible.builtin.debconf:
        name: swarm-orchestrator
        question: swarm-orchestrator/remove-state
        vtype: boolean
        value: "true"

    - name: Remove the package
      ansible.builtin.apt:
        name: swarm-orchestrator
        state: absent
        purge: true
