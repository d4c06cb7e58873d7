# A starting task whose service had dropped the mount claimed no volume, so another node created it too.
seed 1099
cluster 3 1 crowd nat
n1$ network create -d overlay net
n1$ update --task-history-limit 0
wait 10
n3$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"c1": {"image": "crash:1", "volumes": ["c1:/data"], "deploy": {"replicas": 0, "update_config": {"order": "start-first", "failure_action": "rollback"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "y1": {"image": "web:1", "volumes": ["vr:/s/r", "vs:/s/s"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "pause"}}}, "z1": {"image": "crash:1", "volumes": ["vq:/s/q"], "deploy": {"replicas": 1, "update_config": {"order": "start-first", "failure_action": "pause"}}}}, "volumes": {"c1": {"name": "c1-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "vp": {}, "vq": {}, "vr": {}, "vs": {}}}
after 0.00 pause n4 for 0.1
after 1.46 pause n4 for 0.1
after 2.93 pause n4 for 0.1
after 4.39 pause n4 for 0.1
after 5.86 pause n4 for 0.1
after 7.32 pause n4 for 0.1
n3$ stack deploy -d --prune --resolve-image never crowd <<< {"services": {"a2": {"image": "crash:1", "volumes": ["a2:/data"], "deploy": {"replicas": 1, "update_config": {"order": "start-first", "failure_action": "continue"}}, "healthcheck": {"test": "true", "interval": "5s", "start_interval": "1s"}}, "c2": {"image": "crash:1", "volumes": ["c2:/data"], "deploy": {"replicas": 2, "update_config": {"order": "stop-first", "failure_action": "pause"}}}, "x1": {"image": "crash:1", "volumes": ["vq:/s/q", "vr:/s/r"], "deploy": {"replicas": 0, "update_config": {"order": "start-first", "failure_action": "rollback"}}}, "y1": {"image": "web:1", "volumes": ["vq:/s/q", "vr:/s/r"], "deploy": {"replicas": 1, "update_config": {"order": "stop-first", "failure_action": "pause"}}}, "z1": {"image": "crash:1", "volumes": ["vs:/s/s"], "deploy": {"replicas": 1, "update_config": {"order": "start-first", "failure_action": "pause"}}}}, "volumes": {"a2": {"name": "a2-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "c2": {"name": "c2-{{.Task.Slot}}", "labels": {"swarm.volume.writers": "one"}}, "vp": {}, "vq": {}, "vr": {}, "vs": {}}}
wait 4
