---
# Makes the inventory's machines one swarm, or brings a swarm in line with the inventory.
- name: Prepare the machines
  hosts: managers:workers
  gather_facts: false
  roles: [common]

- name: Set up the managers, one at a time
  hosts: managers
  gather_facts: false
  serial: 1
  roles: [manager]

- name: Set up the workers
  hosts: workers
  gather_facts: false
  roles: [worker]
