# The daemon restarted during a deployment, which failed with a lost connection and was not repeated.
seed 940300194
cluster 1 0 git
n1$ network create -d overlay net
after 0.0632 lag n1 for 2
after 0.0632 restart n1 for 0.3
git push main good
wait 0.1
after 1.8187 fill-disk n1 for 0.3
git env n1 24
wait 3
git redeploy n1
wait 3
git verify
wait 4
after 0.0086 lag n1 for 5
n1$ service create -d --no-resolve-image --name wiki --replicas 2 --update-failure-action rollback web:2
wait 0.1
after 0.0064 lag n1 for 0.3
git push main good n1
git push main good n1
n1$ service rebalance -d wiki
wait 1
n1$ service create -d --no-resolve-image --name chat --replicas 3 --update-order start-first --update-failure-action rollback web:2
wait 15
after 1.5535 lag n1 for 5
git push feature/c good n1
git close n1
wait 4
after 0.014 lag n1 for 12
git stop n1
git follow n1 routed 2
wait 15
after 0.0033 fill-disk n1 for 0.3
git push main good n1
wait 0.5
git rollback n1
wait 0.5
git push main same
wait 0.1
git push main good
after 0.0018 lag n1 for 5
after 0.0116 restart n1 for 0.3
git push feature/a good
git push feature/b good
git push feature/c good
wait 4
after 0.006 lag n1 for 12
after 0.0685 restart n1 for 0.3
git push feature/a good n1
wait 4
after 1.8925 fill-disk n1 for 45
after 3.4022 restart n1 for 0.3
git push main good n1
wait 3
git rollback n1
wait 3
git push main same
wait 4
after 1.0975 lag leader for 0.3
after 1.1001 restart leader for 0.3
git push main invalid
wait 0.1
after 0.0221 lag n1 for 0.3
n1$ service update -d --no-resolve-image --image web:1 chat
n1$ service rollback -d chat
after 1.7594 lag leader for 0.3
n1$ service update -d --replicas 4 wiki
wait 15
after 0.4854 fill-disk leader for 0.3
n1$ service create -d --no-resolve-image --name blog --mode global --update-failure-action rollback web:3
