---
- name: Restart the daemon, which leaves containers running
  ansible.builtin.service:
    name: swarmd
    state: restarted
  throttle: 1

- name: Unlock it
  ansible.builtin.import_tasks: unlock.yml

- name: Wait for the node
  ansible.builtin.import_tasks: ready.yml
