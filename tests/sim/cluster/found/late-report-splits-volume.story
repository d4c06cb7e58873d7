# A late report bound a slot to its first node, after another service had joined it elsewhere.
seed 1436
cluster 1 1 data scan
scan report n1 alpine
n1$ service create -d --no-resolve-image --mount source=left,target=/left --name data2 web:1
after 0.01 disconnect for 2
scan sbom n1 debian
scan deploy n1 debian
after 0.0053 rough leader for 12
scan report n1 rocky
scan deploy n1 rocky
scan deploy n1 fixed
scan report n1 fixed
n1$ service create -d --no-resolve-image --mount source=left,target=/left --name data1 web:1
