---
# Every setting is described in roles/common/defaults/main.yml.
all:
  vars:
    ansible_user: root  # Or another user, with ansible_become: true.
    swarm_packages: ../dist
  children:
    managers:
      hosts:
        m1: {ansible_host: 10.77.0.1}
        m2: {ansible_host: 10.77.0.2}
        m3: {ansible_host: 10.77.0.3}
    workers:
      hosts:
        w1: {ansible_host: 10.77.0.4, swarm_labels: {zone: east}}
        w2: {ansible_host: 10.77.0.5, swarm_labels: {zone: west}}
