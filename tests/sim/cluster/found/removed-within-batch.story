# A manager that caught up failed on a task whose service was removed in the same batch.
seed 40111
cluster 3 2 pager space
n1$ network create -d overlay net
pager n2 adds mail
wait 15
after 0.0019 slow-disk n5 for 5
n1$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:2", "volumes": ["db:/data"]}, "web": {"image": "web:1", "deploy": {"replicas": 1}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
wait 4
pager n3 breaks pending
after 0 reboot n1 for 60
wait 30
space n1 roomy
space n1 low
space n1 full
wait 4
n1$ system df
wait 15
n2$ system df
wait 0.1
pager n3 alert unsilence service/pager-pending_a
pager n3 adds mail
wait 1
pager n3 adds mail
n2$ system df
after 0.0155 pause n3 for 5
n2$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"web": {"image": "web:3", "deploy": {"replicas": 3}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
wait 0.1
pager n2 tests mail
wait 0.1
n2$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:3", "volumes": ["db:/data"]}, "web": {"image": "web:1", "deploy": {"replicas": 1}}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
n2$ stack deploy -d --prune --resolve-image never shop <<< {"services": {"db": {"image": "web:2", "volumes": ["db:/data"]}}, "volumes": {"db": {"labels": {"swarm.volume.writers": "one"}}}}
wait 4
after 0.0047 fill-disk n1 for 0.3
n2$ system df
n3$ stack rm shop
wait 1
pager n2 alert heartbeat --disable
wait 4
pager n2 alert heartbeat http://192.0.2.99/beat
n3$ system df
wait 4
