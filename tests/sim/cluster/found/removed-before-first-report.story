# A node reported the first task of a removed service late, and bound it to a volume that another
# service had meanwhile created elsewhere. Deployed again, the service started on the wrong one.
seed 44201132059
cluster 3 1 crowd small
lose answers
n1$ network create -d overlay net
n1$ update --task-history-limit 5
wait 10
n2$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"b1": {"image": "web:1", "volumes": ["b1:/data"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "rollback"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "c2": {"image": "web:1", "volumes": ["c2:/data"], "deploy": {"replicas": 3, "update_config": {"order": "start-first", "failure_action": "rollback"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "x1": {"image": "sick:1", "volumes": ["vs:/s/s", "vp:/s/p"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "continue"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "z1": {"image": "sick:1", "volumes": ["vs:/s/s"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "continue"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}}, "volumes": {"b1": {"name": "b1-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "c2": {"name": "c2-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "vp": {}, "vq": {}, "vr": {}, "vs": {}}}
wait 0.1
at stop kill n4 for 11.15
n3$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"a1": {"image": "web:1", "volumes": ["a1:/data"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "pause"}}}, "c2": {"image": "web:1", "volumes": ["c2:/data"], "deploy": {"replicas": 3, "update_config": {"order": "start-first", "failure_action": "continue"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "z1": {"image": "sick:1", "volumes": ["vs:/s/s"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "continue"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}}, "volumes": {"a1": {"name": "a1-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "c2": {"name": "c2-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "vp": {}, "vq": {}, "vr": {}, "vs": {}}}
wait 4
wait 2
recover
n2$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"z1": {"image": "web:1", "volumes": ["vq:/s/q"]}}, "volumes": {"vq": {}}}
wait 20
n2$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"z1": {"image": "web:1", "volumes": ["vq:/s/q"]}, "x1": {"image": "web:1", "volumes": ["vs:/s/s"]}}, "volumes": {"vq": {}, "vs": {}}}
wait 20
