# A manager that could not read its keys at its start ended with a traceback, and ran no tasks.
seed 1
cluster 1 1
n1$ service create -d --no-resolve-image --name a --mode global web:1
after 0 fail-disk n1 for 12
after 0 fail-disk n2 for 12
after 1 kill n1 for 1
after 1 kill n2 for 1
after 4 kill n1 for 1
