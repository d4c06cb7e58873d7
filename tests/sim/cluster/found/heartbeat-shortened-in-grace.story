# A leader began with long heartbeats, and kept its long grace after they were shortened.
seed 952040158
cluster 1 2 tune small
n1$ network create -d overlay net
n1$ update --task-history-limit 1
wait 10
n1$ ca --rotate -q
n1$ ca --rotate -q
n1$ ca --rotate -q
n1$ ca --rotate -q
wait 4
n1$ update --dispatcher-heartbeat 2s
wait 3
wait 4
n1$ update --dispatcher-heartbeat 1s
wait 3
after 1 unplug n3 for 36
wait 36
wait 4
n1$ service update -d --no-resolve-image --privileged --image web:2 tune
n1$ service update -d --no-resolve-image --privileged=false --image web:1 tune
n1$ update --dispatcher-heartbeat 1s
wait 3
wait 0.1
n1$ update --dispatcher-heartbeat 300s
wait 3
after 1 unplug n1 for 36
wait 36
wait 4
at exit lag n3 for 2.82
n1$ update --dispatcher-heartbeat 2s
wait 3
wait 4
n1$ update --dispatcher-heartbeat 1s
wait 3
wait 1
wait 2
recover
after 1 unplug n2 for 36
wait 36
wait 4
n1$ service update -d --no-resolve-image --privileged=false --image crash:1 tune
n1$ service update -d --no-resolve-image --privileged --image web:2 tune
n1$ service update -d --no-resolve-image --privileged --image web:2 tune
n1$ update --allow none
wait 0.1
n1$ update --election-tick 10
n1$ update --election-tick 10
n1$ update --election-tick 10
wait 4
n1$ service update -d --no-resolve-image --privileged=false --image crash:1 tune
n1$ service rollback -d tune
wait 4
n1$ service rollback -d tune
n1$ service update -d --no-resolve-image --privileged --image web:2 tune
wait 0.1
n1$ update --cert-expiry 2160h
n1$ update --cert-expiry 2160h
n1$ update --cert-expiry 2160h
n1$ update --cert-expiry 2160h
n1$ update --cert-expiry 2160h
after 0.00 slow-runtime n2 for 0.1
after 1.78 slow-runtime n2 for 0.1
after 3.56 slow-runtime n2 for 0.1
after 5.34 slow-runtime n2 for 0.1
after 7.12 slow-runtime n2 for 0.1
after 8.90 slow-runtime n2 for 0.1
n1$ service rollback -d tune
n1$ service update -d --no-resolve-image --privileged=false --image crash:1 tune
wait 1
n1$ update --allow none
n1$ service update -d --no-resolve-image --privileged --image web:2 tune
wait 4
wait 2
recover
n1$ service rollback -d tune
n1$ update --allow none
wait 1
n1$ service update -d --no-resolve-image --privileged=false --image crash:1 tune
n1$ service rollback -d tune
wait 0.1
n1$ update --allow privileged
n1$ service rollback -d tune
wait 4
n1$ update --dispatcher-heartbeat 300s
wait 3
wait 1
n1$ update --dispatcher-heartbeat 1s
wait 3
after 1 unplug n3 for 36
wait 36
wait 1
n1$ update --dispatcher-heartbeat 1s
wait 3
wait 4
after 0.01 lag n2 for 3.93
n1$ update --dispatcher-heartbeat 2s
wait 3
wait 0.1
wait 2
recover
