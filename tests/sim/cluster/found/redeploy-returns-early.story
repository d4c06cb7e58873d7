# `stack redeploy` did not wait for a deployment that the leader had begun before its answer.
seed 136
cluster 2 1 git secret
n1$ network create -d overlay net
n1$ service create -d --no-resolve-image --mode replicated-job --name job1 --replicas 1 job:1
wait 4
after 0.0009 fail-disk n2 for 45
secret n1 password-1
after 0.0981 cut leader n3 for 5
secret n2 back
wait 0.1
secret n1 password-2
wait 0.1
git push main same n1
git server fails 5
git verify
wait 4
n1$ service update -d --file-update roll secret
secret n1 password-3
wait 4
git push main good n1
git push main good n1
wait 0.5
git rollback n1
wait 0.5
git push main same
wait 0.5
git verify
after 0.0915 slow-disk leader for 12
after 0.6951 restart leader for 0.3
git wrong n2 --account nobody
wait 0.1
after 0.0015 fail-disk n2 for 2
git env n2 99
wait 3
git redeploy n2
