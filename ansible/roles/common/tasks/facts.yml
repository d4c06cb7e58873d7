---
- name: Gather facts about the system
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", distribution, platform, service_mgr]
