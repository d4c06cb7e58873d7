# A volume vanished from a node that had joined again, and its earlier backup was overlooked.
seed 953040196
cluster 1 2 keep small
n1$ network create -d overlay net
n1$ update --task-history-limit 0
wait 10
after 0.01 fill-disk leader for 4.85
keep n1 back-up keep-shard-1
keep n1 remove-node keep-shard-1
keep n1 answer restore
keep n1 rest
wait 1
keep n1 migrate keep-shard-1 n3
wait 4
wait 2
recover
keep n1 migrate keep-shard-2 n1
wait 4
keep n1 migrate keep_data n3
wait 0.1
after 0.00 fail-writes leader for 0.1
after 1.99 fail-writes leader for 0.1
after 3.98 fail-writes leader for 0.1
after 5.97 fail-writes leader for 0.1
after 7.96 fail-writes leader for 0.1
after 9.95 fail-writes leader for 0.1
keep n1 migrate keep-shard-2 n3
wait 0.1
keep n1 deploy store n2
wait 0.1
wait 2
recover
keep n1 deploy db n2
wait 1
keep n1 back-up keep_data
keep n1 remove-node keep_data
keep n1 answer empty
keep n1 join
wait 1
keep n1 scale 1
wait 4
after 0.00 fill-disk leader for 0.1
after 1.79 fill-disk leader for 0.1
after 3.58 fill-disk leader for 0.1
after 5.37 fill-disk leader for 0.1
after 7.16 fill-disk leader for 0.1
after 8.95 fill-disk leader for 0.1
keep n1 back-up keep_data
keep n1 stop
keep n1 unmount keep_data
keep n1 deploy store n1
keep n1 start
keep n1 answer empty
wait 4
keep n1 untrash keep_data
wait 0.1
wait 2
recover
