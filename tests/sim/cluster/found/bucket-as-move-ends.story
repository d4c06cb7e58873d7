# A bucket was refused, since the move to the disks had ended while it was tested.
seed 940100093
cluster 1 2 image bucket data
lose answers
n1$ network create -d overlay net
image publish n1 n2 a large
image damage n1
image deploy n1 image:a
wait 0.1
image wrong n1 repo rmi image-repo:missing
image run n1 image tag image-repo:live image-copy:1
n1$ service create -d --no-resolve-image --mount source=left,target=/left --mount source=right,target=/right --name data1 web:1
image push n1 a large
image damage n1
image deploy n1 image-repo:a
wait 3
bucket local n1
image push n1 live
image damage n1
wait 0.1
image push n1 b
image deploy n1 image-repo:b
image prune n1
n1$ service create -d --no-resolve-image --mount source=left,target=/left --mount source=right,target=/right --name data2 web:1
n1$ service rollback -d data1
n1$ service create -d --no-resolve-image --mount source=left,target=/left --name data3 web:1
image publish n1 n1 a repo
image deploy n1 image:a
wait 0.1
bucket s3 n1 0
