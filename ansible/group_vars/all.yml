---
# Without pipelining Ansible writes the arguments of each task, tokens too, to the node's disk.
ansible_pipelining: true
ansible_python_interpreter: /usr/bin/python3
